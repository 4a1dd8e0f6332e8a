"""Columns of sets and parts of keys do not start. Each has a way to mean it, and correct rules that look alike still start."""

import re

import tracker
from processes import eventually
from teams import token
from tracker import ANN, EVE, as_flags, insert

BOARDS = ["key boards=", "grant boards.owner=token.sub"]


class Leaks:
    def explain(self, lines, status=0):
        return self.kvwatch("serve", self.source, *as_flags(lines), "--explain=visitor", status=status)

    def refused(self, *lines):
        """Checks that `--explain` and the start refuse alike. Returns the message."""
        said = self.explain(lines, status=1)
        self.assertIn("If you mean it", said)
        self.assertEqual(self.refusal(*lines).partition("If you mean it")[2], said.partition("If you mean it")[2])
        return said

    def serve_as_meant(self, *lines, replacing):
        """Replaces a refused line by the lines that its message offers."""
        offered = re.findall("`(.*?)`", self.refused(*lines, replacing).partition("If you mean it")[2])
        self.serve_rules(*lines, *offered)

    def rows(self, table, sub, **claims):
        return [key for key in self.granted(sub, **claims) if key.startswith(f"{table}/")]


class ColumnsTest(Leaks, tracker.Sqlite):
    SET = ("set me=people", "grant me.id=token.sub", "grant issues.owner=me.id")

    def test_columns_of_a_served_set_are_refused(self):
        self.assertIn("list the columns of `people`", self.refused(*self.SET, "grant people", "columns me=tag"))
        self.assertIn("list the columns of `staff`", self.refused(*self.SET, "alias staff=people", "grant staff", "columns me=tag"))

    def test_removing_the_line_serves_all_columns(self):
        self.commit(insert("people", id=1))
        self.assertIn("remove `columns me=tag`", self.refused(*self.SET, "grant people", "columns me=tag"))
        self.serve_rules(*self.SET, "grant people")
        self.assertIn("password", self.reader(EVE).rows["people/1"])

    def test_columns_that_expose_nothing_only_warn(self):
        for lines in [[], ["table people"], ["grant people", "columns people=tag"]]:
            self.assertRegex(self.explain([*self.SET, "columns me=tag", *lines]), "warning: .*hides nothing")


class Tenants(Leaks):
    def create_tenants(self, key=", FOREIGN KEY(tenant, board) REFERENCES boards"):
        self.commit(
            "CREATE TABLE boards(tenant integer, id integer, owner integer, tag text, PRIMARY KEY(tenant, id))",
            f"CREATE TABLE cards(id integer PRIMARY KEY, tenant integer, board integer, tag text{key})",
            "INSERT INTO boards VALUES(1, 1, 7, ''), (2, 1, 8, '')",
            "INSERT INTO cards VALUES(1, 1, 1, ''), (2, 2, 1, '')",
        )
        self.install("clock", "boards", "cards")

    def test_an_id_without_its_tenant_is_refused(self):
        self.create_tenants()
        for rule in ["grant cards.board=boards.id", "grant cards.board=token.board"]:
            self.assertIn("joined by `and`", self.refused(*BOARDS, rule))
            self.serve_as_meant(*BOARDS, replacing=rule)
            self.assertEqual(self.rows("cards", ANN, board=1), ["cards/1,1", "cards/1,2"])
        self.serve_rules(*BOARDS, "key cards=", "grant cards.board=boards.id and cards.tenant=boards.tenant")
        self.assertEqual(self.rows("cards", ANN), ["cards/1"])

    def test_an_id_without_a_foreign_key_is_refused(self):
        self.create_tenants(key="")
        for lines, parent in [(BOARDS, "boards"), (["set seen=boards", "grant seen.owner=token.sub"], "seen")]:
            rule = f"grant cards.board={parent}.id"
            self.assertIn(f"`{rule} if across tenant`", self.refused(*lines, rule))
            self.serve_as_meant(*lines, replacing=rule)
            self.assertEqual(self.rows("cards", ANN), ["cards/1,1", "cards/1,2"])
            self.server.terminate()
            self.serve_rules(*lines, "key cards=", f"{rule} and cards.tenant={parent}.tenant")
            self.assertEqual(self.rows("cards", ANN), ["cards/1"])
            self.server.terminate()

    def test_a_foreign_key_to_a_third_table_scopes_no_id(self):
        self.create_tenants(key="")
        self.commit(
            "CREATE TABLE seats(owner integer, board integer, PRIMARY KEY(owner, board))",
            "CREATE TABLE pins(id integer PRIMARY KEY, tenant integer, owner integer, board integer, FOREIGN KEY(owner, board) REFERENCES seats)",
        )
        rule = "grant pins.board=boards.id and pins.owner=token.sub"
        self.assertIn("`boards.id` is only a part", self.refused(*BOARDS, "key pins=", rule))
        self.explain([*BOARDS, "key pins=", f"{rule} and pins.tenant=boards.tenant"])

    def test_a_granted_id_needs_no_foreign_key_either(self):
        self.create_tenants(key="")
        mine, rule = ["grant cards.id=token.sub", "key boards="], "grant boards.id=cards.board"
        self.serve_as_meant(*mine, replacing=rule)
        self.assertEqual(self.rows("boards", "1"), ["boards/1,1", "boards/2,1"])
        self.server.terminate()
        self.serve_rules(*mine, f"{rule} and boards.tenant=cards.tenant")
        self.assertEqual(self.rows("boards", "1"), ["boards/1,1"])

    def test_other_keys_start_without_a_foreign_key(self):
        self.commit("CREATE TABLE cards(id integer PRIMARY KEY, board integer)")
        for nth, (key, column) in enumerate([("(id, at)", "id"), ("(at, id), UNIQUE(id)", "id"), ("(at, code)", "code"), ("(at, id)", "at")]):
            self.commit(f"CREATE TABLE boards{nth}(at integer, id integer, code integer, owner integer, PRIMARY KEY{key})")
            self.explain([f"grant boards{nth}.owner=token.sub", f"grant cards.board=boards{nth}.{column}"])
            self.explain(["grant cards.id=token.sub", f"grant boards{nth}.{column}=cards.board"])

    def test_a_partial_index_makes_no_id_unique(self):
        self.create_tenants(key="")
        self.commit("CREATE UNIQUE INDEX ids ON boards(id) WHERE owner = 7")
        self.assertIn("`boards.id` is only a part", self.refused(*BOARDS, "grant cards.board=boards.id"))

    def test_a_tenant_may_have_another_name(self):
        self.create_tenants()
        self.commit(
            "CREATE TABLE pins(id integer PRIMARY KEY, org integer, board integer)",
            "CREATE TABLE flags(id integer PRIMARY KEY, org integer, board integer, FOREIGN KEY(org, board) REFERENCES boards)",
        )
        self.explain([*BOARDS, "key pins=", "grant pins.board=boards.id and pins.org=boards.tenant"])
        self.explain([*BOARDS, "grant pins.board=boards.id if across tenant"])
        self.explain([*BOARDS, "key flags=", "grant flags.board=boards.id and flags.org=token.org"])
        self.explain([*BOARDS, "grant flags.board=boards.id if across org"])

    def test_a_set_needs_the_whole_primary_key(self):
        self.create_tenants()
        seen = ["set seen=boards", "grant seen.owner=token.sub", "key boards="]
        remedy = re.search("compare `(.*?)`", self.refused(*seen, "grant boards.id=seen.id"))[1]
        self.serve_rules(*seen, f"grant {remedy}")
        self.assertEqual(self.rows("boards", ANN), ["boards/1,1"])
        self.serve_as_meant(*seen, replacing="grant boards.id=seen.id")
        self.assertEqual(self.rows("boards", ANN), ["boards/1,1", "boards/2,1"])

    def test_names_and_types_exempt_nothing(self):
        for nth, (name, kind) in enumerate([("board_id", "integer"), ("slug", "text"), ("username", "text"), ("id", "uuid")]):
            boards, cards = f"boards{nth}", f"cards{nth}"
            self.commit(
                f"CREATE TABLE {boards}(tenant integer, {name} {kind}, owner integer, tag text, PRIMARY KEY(tenant, {name}))",
                f"CREATE TABLE {cards}(id integer PRIMARY KEY, tenant integer, board {kind}, tag text, FOREIGN KEY(tenant, board) REFERENCES {boards})",
            )
            self.install("clock", boards, cards)
            for lines in [
                [f"grant {boards}.owner=token.sub", f"grant {cards}.board={boards}.{name}"],
                [f"grant {cards}.board=token.sub"],
                [f"grant {cards}.board=token.preferred_username"],
                [f"grant {cards}.id=token.sub", f"grant {boards}.{name}={cards}.board"],
            ]:
                self.assertIn("part of the foreign key (tenant, board)", self.explain(lines, status=1))

    def test_the_edit_keeps_rows_without_a_tenant(self):
        self.create_tenants()
        self.commit("INSERT INTO cards VALUES(3, NULL, 1, '')", insert("comments", id=1, issue_id=3))
        self.install("comments")
        self.serve_as_meant(*BOARDS, "grant comments.issue_id=cards.id", replacing="grant cards.board=boards.id")
        self.assertEqual(self.rows("cards", ANN) + self.rows("comments", ANN), ["cards/1,1", "cards/1,2", "cards/1,3", "comments/3,1"])

    def test_a_set_needs_a_key_of_any_name(self):
        # A migration appends the tenant, so it may come last in the table.
        self.commit("CREATE TABLE pages(slug text, owner integer, tag text, tenant integer, PRIMARY KEY(tenant, slug))")
        self.commit("INSERT INTO pages VALUES('a', 7, '', 1), ('a', 8, '', 2)")
        self.install("clock", "pages", "comments")
        child = ["key comments=", "grant comments.issue_id=seen.tenant and comments.tag=seen.slug"]
        for keyword, rules in [
            ("grant", ["grant seen.owner=token.sub", *child]),
            ("grant", ["grant seen.tenant=token.org", *child]),
            ("public", ["public seen if owner=7"]),
        ]:
            seen, rule = ["set seen=pages", "key pages=", *rules], f"{keyword} pages.slug=seen.slug"
            remedy = re.search("compare `(.*?)`", self.refused(*seen, rule))[1]
            self.serve_rules(*seen, f"{keyword} {remedy}")
            self.assertEqual(self.rows("pages", ANN, org=1), ["pages/1,a"])
            self.server.terminate()
            self.serve_as_meant(*seen, replacing=rule)
            self.assertEqual(self.rows("pages", ANN, org=1), ["pages/1,a", "pages/2,a"])
            self.server.terminate()

    def create_members(self, key="org, person"):
        self.commit(
            f"CREATE TABLE staff(person integer REFERENCES people, org integer, tag text, PRIMARY KEY({key}))",
            f"CREATE TABLE memos(id integer PRIMARY KEY, org integer, person integer, tag text, FOREIGN KEY({key}) REFERENCES staff)",
            insert("people", id=7),
            insert("people", id=8),
            "INSERT INTO staff VALUES(7, 1, ''), (8, 1, ''), (8, 2, '')",
            "INSERT INTO memos VALUES(1, 1, 7, ''), (2, 1, 8, ''), (3, 2, 8, '')",
        )
        self.install("clock", "staff", "memos")
        return ["set mine=staff", "grant mine.person=token.sub", "key memos=", "grant memos.org=mine.org and memos.person=mine.person"]

    def test_a_parent_may_compare_only_its_tenant(self):
        mine = self.create_members()
        self.refused(*mine, "grant staff.person=mine.person")
        self.serve_rules(*mine, "grant staff.org=mine.org")
        self.assertEqual(self.rows("staff", ANN) + self.rows("memos", ANN), ["staff/1,1,7", "staff/1,1,8", "memos/1"])

    def test_the_primary_key_has_its_own_order(self):
        self.commit(
            "CREATE TABLE pages(slug text, tenant integer, owner integer, PRIMARY KEY(tenant, slug))",
            "CREATE TABLE lines(id integer PRIMARY KEY, page text, tenant integer, FOREIGN KEY(page, tenant) REFERENCES pages(slug, tenant))",
        )
        seen = ["set seen=pages", "grant seen.owner=token.sub", "key lines=", "grant lines.page=seen.slug and lines.tenant=seen.tenant"]
        self.explain([*seen, "grant pages.tenant=seen.tenant"])
        self.assertIn("part of the primary key", self.explain([*seen, "grant pages.slug=seen.slug"], status=1))

    def test_a_refusal_says_which_edit_hides_rows(self):
        mine = self.create_members(key="person, org")
        self.assertRegex(self.refused(*mine, "grant staff.org=mine.org"), "compare `.*`, which hides those rows. .* write `.*`, which keeps them")
        self.serve_as_meant(*mine, replacing="grant staff.org=mine.org")
        self.assertEqual(self.rows("staff", ANN), ["staff/1,7,1", "staff/1,8,1"])

    def test_a_chain_of_references_replaces_no_tenant(self):
        # `people` could just as well be roles that all tenants share.
        self.create_members()
        self.refused("grant staff.org=token.org", "grant memos.person=token.sub")

    def test_a_new_foreign_key_keeps_the_server_running(self):
        self.create_tenants(key="")
        rules = [*BOARDS, "grant cards.board=token.board"]
        self.serve_rules(*rules)
        self.commit(*self.add_foreign_key())
        self.assert_last_run(rules, "cards", "DELETE FROM cards WHERE id = 2", ["cards/1,1"])

    def assert_last_run(self, rules, table, write, keys):
        self.commit(write)
        self.logged("the next start will be refused", f"grant {table}")
        eventually(lambda: [key for key in self.state(token(sub=ANN, board=1)) or [] if key.startswith(table)] == keys, lambda: self.server.messages)
        self.server.terminate()
        self.refused(*rules)


class SqliteTenantTest(Tenants, tracker.Sqlite):
    def add_foreign_key(self):
        return [
            "CREATE TABLE copy(id integer PRIMARY KEY, tenant integer, board integer, tag text, FOREIGN KEY(tenant, board) REFERENCES boards)",
            "INSERT INTO copy SELECT * FROM cards",
            "DROP TABLE cards",
            "ALTER TABLE copy RENAME TO cards",
        ]

    def test_a_memberships_id_needs_its_tenant_too(self):
        self.create_tenants()
        self.serve_as_meant("grant cards.id=token.sub", replacing="grant boards.id=cards.board")
        self.assertEqual(len(self.rows("boards", "1")), 2)

    def test_another_column_replaces_no_tenant(self):
        self.create_tenants()
        mine = ["grant cards.id=token.sub", "key boards="]
        self.assertIn("if across tenant", self.refused(*mine, "grant boards.id=cards.board and boards.owner=cards.tenant"))
        self.serve_rules(*mine, "grant boards.id=cards.board and boards.tenant=cards.tenant")
        self.assertEqual(self.rows("boards", "1"), ["boards/1,1"])

    def test_a_last_tenant_alone_needs_an_edit(self):
        self.commit(
            "CREATE TABLE boards(slug text, tenant integer, PRIMARY KEY(slug, tenant))",
            "CREATE TABLE cards(id integer PRIMARY KEY, board text, tenant integer, FOREIGN KEY(board, tenant) REFERENCES boards)",
        )
        self.assertIn("`grant cards.tenant=token.org if across board`", self.refused("grant cards.tenant=token.org"))
        self.explain(["grant cards.tenant=token.org if across board"])

    def test_an_alias_names_the_next_check(self):
        self.create_tenants()
        rules = ["grant cards.id=token.sub", "alias feed=cards", "where cards.tag=a", "grant feed.board=token.board"]
        self.assertIn("then checks parts of keys", self.explain(rules, status=1))
        self.assertIn("part of the foreign key", self.explain([*rules, "where feed.tag=a"], status=1))

    def test_comparing_only_the_tenant_starts(self):
        self.create_tenants()
        self.explain([*BOARDS, "grant cards.tenant=boards.tenant"])

    def test_a_tenant_from_elsewhere_is_enough(self):
        self.create_tenants()
        self.explain([*BOARDS, "key cards=", "grant cards.board=boards.id and cards.tenant=token.org"])
        self.explain([*BOARDS, "grant cards.board=boards.id", "where cards.tenant=1", "where boards.tenant=1"])

    def test_columns_that_are_unique_everywhere_start(self):
        for name, column in [("subjects", "slug text"), ("numbers", "id integer")]:
            self.commit(f"CREATE TABLE {name}(tenant text, {column} UNIQUE, PRIMARY KEY(tenant, {column.split()[0]}))")
            self.commit(f"CREATE TABLE of_{name}(id integer PRIMARY KEY, tenant text, owner, FOREIGN KEY(tenant, owner) REFERENCES {name})")
            self.explain([f"grant of_{name}.owner=token.sub"])

    def test_a_tenant_may_come_last(self):
        self.commit(
            "CREATE TABLE boards(id integer, tenant integer, PRIMARY KEY(id, tenant))",
            "CREATE TABLE lists(list_id integer PRIMARY KEY, tenant integer, UNIQUE(list_id, tenant))",
            """CREATE TABLE cards(id integer PRIMARY KEY, board integer, list integer, tenant integer,
                FOREIGN KEY(board, tenant) REFERENCES boards, FOREIGN KEY(list, tenant) REFERENCES lists(list_id, tenant))""",
        )
        self.explain(["grant cards.tenant=token.org", "set seen=boards", "grant seen.id=token.board", "grant boards.tenant=seen.tenant"])
        self.refused("grant cards.board=token.board")

    def test_a_key_of_the_membership_counts(self):
        self.create_tenants()
        self.commit("CREATE TABLE pins(id integer PRIMARY KEY, org integer, board integer, tag text)", "INSERT INTO pins VALUES(1, NULL, 1, '')")
        self.install("pins")
        mine = ["grant cards.id=token.sub", "key pins="]
        self.explain([*mine, "grant pins.board=cards.board and pins.org=cards.tenant"])
        self.explain([*mine, "grant pins.id=cards.board"])
        self.serve_as_meant(*mine, replacing="grant pins.board=cards.board")
        self.assertEqual(self.rows("pins", "1"), ["pins/1"])

    def test_one_edit_covers_all_keys(self):
        self.commit(
            "CREATE TABLE boards(region text, tenant integer, slug text, PRIMARY KEY(region, tenant, slug))",
            "CREATE TABLE seats(team text, name text, PRIMARY KEY(team, name))",
            """CREATE TABLE cards(id integer PRIMARY KEY, region text, tenant integer, board text, "teamId" text, owner text, tag text,
                FOREIGN KEY(region, tenant, board) REFERENCES boards, FOREIGN KEY("teamId", owner) REFERENCES seats)""",
            insert("cards", id=1, board="a", owner=ANN),
        )
        # The rows lack the ignored columns.
        self.kvwatch("install", self.source, "--table=cards", "--columns=id,board,owner,tag")
        rule = "grant cards.board=token.board and cards.owner=token.sub"
        self.assertIn(f"`{rule} if across region and across tenant and across teamId`", self.refused("key cards=", rule))
        self.refused("key cards=", f"{rule} if across tenant")
        self.serve_as_meant("key cards=", replacing=rule)
        self.assertEqual(self.rows("cards", ANN, board="a"), ["cards/1"])

    def test_teammates_start_in_any_order(self):
        for table, key in [("seats", "user_id, project_id"), ("places", "project_id, user_id"), ("parts", "user_id, project_id, role")]:
            self.commit(f"CREATE TABLE {table}({key}, PRIMARY KEY({key}))")
            mine = [f"set mine={table}", "grant mine.user_id=token.sub", "grant issues.project_id=mine.project_id"]
            self.explain([*mine, f"grant {table}.project_id=mine.project_id", f"grant people.id={table}.user_id"])

    def test_a_membership_may_compare_only_its_tenant(self):
        self.commit("CREATE TABLE staff(tenant integer, name text, auth text, PRIMARY KEY(tenant, name))")
        self.explain(["set me=staff", "grant me.auth=token.sub", "grant staff.tenant=me.tenant"])

    def test_a_parent_needs_its_key_despite_references(self):
        self.commit("CREATE TABLE pages(tenant integer, topic integer REFERENCES projects, owner integer, PRIMARY KEY(tenant, topic))")
        child = ["key issues=", "grant issues.project_id=seen.tenant and issues.owner=seen.topic"]
        said = self.refused("set seen=pages", "grant seen.owner=token.sub", "grant pages.topic=seen.topic", *child)
        self.assertIn("part of the primary key", said)

    def test_a_whole_key_excuses_no_other_key(self):
        self.commit(
            "CREATE TABLE profiles(tenant integer, id integer REFERENCES people, PRIMARY KEY(tenant, id))",
            "CREATE TABLE jobs(id integer PRIMARY KEY, owner integer, tenant integer, assignee integer, FOREIGN KEY(tenant, assignee) REFERENCES profiles)",
            "CREATE TABLE badges(id integer PRIMARY KEY, person integer REFERENCES people)",
        )
        self.assertIn("(tenant, assignee)", self.refused("grant jobs.owner=token.sub", "grant profiles.id=jobs.assignee"))
        self.explain(["grant jobs.owner=token.sub", "grant badges.person=jobs.assignee"])

    def test_a_first_id_still_needs_its_tenant(self):
        self.commit(
            "CREATE TABLE boards(id integer, tenant integer, PRIMARY KEY(id, tenant))",
            "CREATE TABLE cards(id integer PRIMARY KEY, board integer, tenant integer, FOREIGN KEY(board, tenant) REFERENCES boards)",
        )
        self.refused("set seen=boards", "grant seen.tenant=token.org", "grant boards.id=seen.id", "grant cards.tenant=token.org")

    def test_a_unique_tenant_still_scopes_an_id(self):
        self.commit(
            "CREATE TABLE boards(tenant integer UNIQUE, id integer, owner integer, PRIMARY KEY(tenant, id))",
            "CREATE TABLE cards(id integer PRIMARY KEY, tenant integer, board integer, FOREIGN KEY(tenant, board) REFERENCES boards)",
        )
        self.refused(*BOARDS, "grant cards.board=boards.id")

    def test_across_never_passes_for_a_test(self):
        for rule in [
            "grant issues if {} people",
            "grant issues if {} owner",
            "public issues if {} shares",
            "grant issues if {} tag has token.sub",
            "grant issues.project_id=token.org if {} people",
            "grant issues.project_id=token.org if {} token.admin",
            "grant issues.project_id=token.org if {} people.tag",
        ]:
            self.assertIn("is no condition", self.explain(["grant people.id=token.sub", rule.format("any")], status=2))
            self.assertIn("tests nothing", self.explain(["grant people.id=token.sub", rule.format("across")], status=1))

    def test_across_takes_each_spelling_of_a_column(self):
        self.create_tenants()
        for condition in ["across cards.tenant", 'ACROSS  "Tenant"', 'across Cards."tenant"']:
            self.explain([*BOARDS, f"grant cards.board=boards.id if {condition}"])

    def test_across_outlasts_a_new_unique_index(self):
        self.create_tenants()
        self.commit("DELETE FROM cards", "DELETE FROM boards", "CREATE UNIQUE INDEX ids ON boards(id)")
        self.explain([*BOARDS, "grant cards.board=boards.id if across tenant"])


class PostgresTenantTest(Tenants, tracker.Postgres):
    def add_foreign_key(self):
        return ["ALTER TABLE cards ADD FOREIGN KEY(tenant, board) REFERENCES boards"]

    def test_an_invalid_index_makes_no_id_unique(self):
        self.create_tenants(key="")
        # A failed `CREATE INDEX CONCURRENTLY` leaves such an index.
        self.commit("DELETE FROM boards", "CREATE UNIQUE INDEX ids ON boards(id)", "UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'ids'::regclass")
        self.assertIn("`boards.id` is only a part", self.refused(*BOARDS, "grant cards.board=boards.id"))

    def test_a_parents_longer_key_stops_the_rows(self):
        self.lengthen_parents_key(*self.add_foreign_key())

    def test_a_longer_key_needs_no_foreign_key(self):
        self.lengthen_parents_key()

    def lengthen_parents_key(self, *statements):
        self.commit(
            "CREATE TABLE boards(tenant integer, id integer PRIMARY KEY, owner integer, tag text)",
            "CREATE TABLE cards(id integer PRIMARY KEY, tenant integer, board integer, tag text)",
        )
        self.install("clock", "boards", "cards")
        self.serve_rules(*BOARDS, "grant cards.board=boards.id")
        self.commit("ALTER TABLE boards DROP CONSTRAINT boards_pkey, ADD PRIMARY KEY(tenant, id)", *statements)
        self.commit("INSERT INTO boards VALUES(1, 1, 7, ''), (2, 1, 8, '')", "INSERT INTO cards VALUES(2, 2, 1, '')")
        self.logged("serving no rows", "expose")
