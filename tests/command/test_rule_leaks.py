"""Columns of sets and ids without their tenant do not start. Each has a way to mean it, and correct rules that look alike still start."""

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

    def test_a_set_needs_the_whole_primary_key(self):
        self.create_tenants()
        seen = ["set seen=boards", "grant seen.owner=token.sub", "key boards="]
        remedy = re.search("compare `(.*?)`", self.refused(*seen, "grant boards.id=seen.id"))[1]
        self.serve_rules(*seen, f"grant {remedy}")
        self.assertEqual(self.rows("boards", ANN), ["boards/1,1"])
        self.serve_as_meant(*seen, replacing="grant boards.id=seen.id")
        self.assertEqual(self.rows("boards", ANN), ["boards/1,1", "boards/2,1"])

    def test_a_uuid_without_its_tenant_starts(self):
        self.commit(
            "CREATE TABLE boards(tenant integer, id uuid, owner integer, tag text, PRIMARY KEY(tenant, id))",
            "CREATE TABLE cards(id integer PRIMARY KEY, tenant integer, board uuid, tag text, FOREIGN KEY(tenant, board) REFERENCES boards)",
        )
        self.install("clock", "boards", "cards")
        for lines in [
            [*BOARDS, "grant cards.board=boards.id"],
            ["grant cards.board=token.board"],
            ["grant cards.id=token.sub", "grant boards.id=cards.board"],
        ]:
            self.explain(lines)

    def test_a_new_foreign_key_keeps_the_server_running(self):
        self.create_tenants(key="")
        rules = [*BOARDS, "grant cards.board=boards.id"]
        self.serve_rules(*rules)
        self.commit(*self.add_foreign_key())
        self.assert_last_run(rules, "cards", "DELETE FROM cards WHERE id = 2", ["cards/1,1"])

    def assert_last_run(self, rules, table, write, keys):
        self.commit(write)
        self.logged("the next start will be refused", f"grant {table}")
        eventually(lambda: [key for key in self.state(token(sub=ANN)) or [] if key.startswith(table)] == keys, lambda: self.server.messages)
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

    def test_comparing_only_the_tenant_starts(self):
        self.create_tenants()
        self.explain([*BOARDS, "grant cards.tenant=boards.tenant"])

    def test_a_tenant_from_elsewhere_is_enough(self):
        self.create_tenants()
        self.explain([*BOARDS, "key cards=", "grant cards.board=boards.id and cards.tenant=token.org"])
        self.explain([*BOARDS, "grant cards.board=boards.id", "where cards.tenant=1", "where boards.tenant=1"])

    def test_ids_that_are_unique_everywhere_start(self):
        for name, kind, unique in [("subjects", "text", ""), ("numbers", "integer", "UNIQUE")]:
            self.commit(f"CREATE TABLE {name}(tenant text, id {kind} {unique}, PRIMARY KEY(tenant, id))")
            self.commit(f"CREATE TABLE of_{name}(id integer PRIMARY KEY, tenant text, owner {kind}, FOREIGN KEY(tenant, owner) REFERENCES {name})")
            self.explain([f"grant of_{name}.owner=token.sub"])


class PostgresTenantTest(Tenants, tracker.Postgres):
    def add_foreign_key(self):
        return ["ALTER TABLE cards ADD FOREIGN KEY(tenant, board) REFERENCES boards"]

    def test_a_parents_longer_key_stops_the_rows(self):
        self.commit(
            "CREATE TABLE boards(tenant integer, id integer PRIMARY KEY, owner integer, tag text)",
            "CREATE TABLE cards(id integer PRIMARY KEY, tenant integer, board integer, tag text)",
        )
        self.install("clock", "boards", "cards")
        self.serve_rules(*BOARDS, "grant cards.board=boards.id")
        self.commit("ALTER TABLE boards DROP CONSTRAINT boards_pkey, ADD PRIMARY KEY(tenant, id)", *self.add_foreign_key())
        self.commit("INSERT INTO boards VALUES(1, 1, 7, ''), (2, 1, 8, '')", "INSERT INTO cards VALUES(2, 2, 1, '')")
        self.logged("serving no rows", "expose")
