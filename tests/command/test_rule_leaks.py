"""Rules that would leak do not start. Each has a way to mean it, and correct rules that look alike still start."""

import re

import tracker
from processes import eventually
from teams import token
from tracker import (
    ADMINS,
    ANN,
    BOB,
    BY_TEAM,
    COMMENTS,
    EVE,
    MEMBERS,
    TRACKER,
    as_flags,
    comment,
    insert,
    issue,
)

OWN = ["key accounts=", "grant accounts.auth=token.sub"]
ME = ["set me=accounts", "grant me.auth=token.sub"]
TODOS = "grant issues.owner=accounts.id"
TEAM_ISSUES = [MEMBERS, "key issues=", BY_TEAM]
PUBLIC_ISSUES = "public issues if sharing=public"
FEED = ["grant issues", "where issues.sharing=public", "alias feed=issues"]
# Each condition, with the lines under which every new account meets it.
FOR_ANYBODY = [
    ("token.role=authenticated", []),
    ("token.email_verified=true", []),
    ("token.aal=aal2", ["require token.aal=aal2"]),
]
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


class ParentTest(Leaks, tracker.Sqlite):
    def setUp(self):
        super().setUp()
        self.commit("CREATE TABLE accounts(id integer PRIMARY KEY, auth text UNIQUE, email text, org text, tag text)")
        self.commit(insert("accounts", id=1, auth=ANN, org="acme"), issue(1, owner=1, sharing="public"), issue(2), comment(1), comment(2, 2))
        self.install("accounts")

    def test_a_parent_of_everybody_is_refused(self):
        for lines in [[*OWN, "grant accounts"], [*OWN, "public accounts"], [*ME, "grant accounts"]]:
            self.assertIn("--set mine=accounts", self.refused(*lines, TODOS))
        self.serve_as_meant(*OWN, "grant accounts", replacing=TODOS)
        self.assertEqual(self.rows("issues", EVE), ["issues/1,1"])

    def test_a_shared_identity_is_refused(self):
        authors = ["grant notes", "grant accounts.org=notes.org"]
        for lines in [["grant accounts if org!=NULL"], authors]:
            self.assertIn("--set me=accounts", self.refused(*OWN, *lines, TODOS))
        self.refused("key accounts=", "grant accounts.id=token.account", "grant accounts if org!=NULL", TODOS)
        self.serve_as_meant(*OWN, "grant accounts if org!=NULL", replacing=f"{TODOS} if sharing=public")
        self.assertEqual(self.rows("issues", EVE), ["issues/1,1"])

    def test_conditions_that_anybody_meets_protect_no_parent(self):
        for condition, required in [*FOR_ANYBODY, ("token.sub!=NULL", [])]:
            for own in [OWN, ME, ["key accounts=", "grant accounts.email=token.email"]]:
                self.refused(*required, *own, f"grant accounts if {condition}", TODOS)
        self.explain(["require token.aal=aal1", *OWN, "grant accounts if token.aal=aal2", TODOS])

    def test_conditions_that_anybody_meets_protect_no_child(self):
        for condition, required in [("token.banned=NULL", []), *FOR_ANYBODY]:
            self.refused(*required, *OWN, "grant accounts", f"{TODOS} if {condition}")
            self.refused(*required, *TEAM_ISSUES, PUBLIC_ISSUES, f"{COMMENTS} if {condition}")
        self.serve_as_meant(*OWN, "grant accounts", replacing=f"{TODOS} if token.banned=NULL")
        self.assertEqual([self.rows("issues", EVE), self.rows("issues", EVE, banned=True)], [["issues/1,1"], []])

    def test_a_tenants_admins_only_warn(self):
        self.commit("CREATE TABLE seats(id integer PRIMARY KEY, auth text, org text, role text)")
        self.commit(insert("seats", id=1, auth=BOB, org="acme", role="admin"), insert("seats", id=2, auth=EVE, org="acme", role="member"))
        self.install("seats")
        self.serve_rules(*OWN, "set admin_of=seats", "grant admin_of.auth=token.sub if role=admin", "grant accounts.org=admin_of.org", TODOS)
        self.logged("warning:", "--set me=accounts")
        self.assertEqual([self.rows("issues", sub) for sub in [ANN, BOB, EVE]], [["issues/1,1"], ["issues/1,1"], []])

    def test_a_second_personal_rule_only_warns(self):
        friends = ["set friends=members", "grant friends.user_id=token.sub", "grant accounts.id=friends.project_id"]
        for lines in [["grant accounts.tag=token.sub"], ["grant accounts.tag=token.session"], ["grant accounts.org=token.org"], friends]:
            self.serve_rules(*OWN, *lines, TODOS)
            self.logged("warning:", "--set me=accounts")
            self.assertEqual([self.rows("issues", sub) for sub in [ANN, EVE]], [["issues/1,1"], []])

    def test_a_public_parent_is_refused(self):
        self.assertIn("Children of public rows", self.refused(*TEAM_ISSUES, PUBLIC_ISSUES, COMMENTS))
        self.serve_as_meant(*TEAM_ISSUES, PUBLIC_ISSUES, replacing=COMMENTS)
        self.assertEqual([self.rows("comments", sub) for sub in [ANN, EVE]], [["comments/1,1", "comments/2,2"], ["comments/1,1"]])
        self.assertNotIn("warning", "".join(self.server.messages))

    def test_all_leaks_are_named_at_once(self):
        said = self.refused(*OWN, "grant accounts", TODOS, "grant comments.author=accounts.id")
        self.assertEqual(re.findall(r"(?m)^kvwatch: --grant (\w+).*If you mean it", said), ["issues", "comments"])

    def test_the_remedy_keeps_children_private(self):
        self.serve_rules(*ME, "grant accounts", "grant issues.owner=me.id")
        self.assertEqual([self.rows("issues", sub) for sub in [ANN, EVE]], [["issues/1,1"], []])

    def test_sets_share_on_purpose(self):
        two_sets = ["set mates=accounts", "grant mates.org=token.org", "key issues=owner", "grant issues.owner=mates.id"]
        for lines in [two_sets, ["grant me.org=token.org"]]:
            self.serve_rules(*ME, "grant issues.owner=me.id", *lines)
            self.assertEqual(self.rows("issues", BOB, org="acme"), ["issues/1,1"])

    def test_comments_follow_their_issue(self):
        self.explain(TRACKER)
        self.explain([*TEAM_ISSUES, COMMENTS, "grant issues.id=token.shared_issue"])
        self.explain([*TEAM_ISSUES, COMMENTS, "set links=remarks", "grant links", "grant issues.id=links.issue_id"])
        for public in [PUBLIC_ISSUES, "public issues"]:
            self.explain([*TEAM_ISSUES, COMMENTS, public, "key comments=", "public comments.issue_id=issues.id"])

    def test_issues_named_by_a_claim_share_on_purpose(self):
        # The schema does not tell these rules from those of a listed tenant and its invoices.
        self.serve_as_meant("key issues=", "grant issues.id=token.issues", "grant issues if sharing=public", replacing=COMMENTS)
        self.assertEqual([self.rows("comments", EVE), len(self.rows("comments", EVE, issues=[2]))], [["comments/1,1"], 2])

    def test_a_rule_for_a_role_only_warns(self):
        for role in ["admins", "token.role=admin", "token.staff_id!=NULL"]:
            self.assertIn("warning:", self.explain([ADMINS, *OWN, f"grant accounts if {role}", TODOS]))
            self.assertIn("warning:", self.explain([ADMINS, "key issues=", PUBLIC_ISSUES, f"grant issues if {role}", COMMENTS]))
        self.explain([ADMINS, *OWN, "grant notes if admins", "grant accounts.org=notes.org", TODOS])
        self.explain([ADMINS, *OWN, "grant accounts", f"{TODOS} if admins"])

    def test_parents_without_private_children_start(self):
        self.explain(["key issues=", PUBLIC_ISSUES, "grant issues", COMMENTS])
        self.explain([*OWN, "grant accounts.email=token.email", TODOS])


class AliasTest(Leaks, tracker.Sqlite):
    def test_an_alias_for_anybody_is_refused(self):
        for lines in [
            ["public feed"],
            ["grant feed"],
            ["grant feed if token.sub!=NULL and token.banned=NULL"],
            ["public projects", "public feed.project_id=projects.id"],
            ["key feed=", "public feed if sharing=public", "grant feed if tag=news"],
        ]:
            self.assertIn("--where feed.sharing=VALUE", self.refused(*FEED, *lines))

    def test_two_rules_serve_all_rows(self):
        self.commit(issue(1, sharing="public"), issue(2), issue(3, sharing=None))
        self.serve_as_meant(*FEED, replacing="public feed")
        self.assertEqual(self.state(None), ["feed/1", "feed/2", "feed/3"])

    def test_conditions_that_anybody_meets_protect_no_alias(self):
        for condition, required in FOR_ANYBODY:
            self.refused(*FEED, *required, f"grant feed if {condition}")

    def test_the_two_rules_keep_an_existing_key(self):
        self.commit(issue(1, sharing="public"), issue(2))
        self.serve_as_meant(*FEED, "key feed=tag", replacing="public feed")
        self.assertEqual(self.state(None), ["feed/issue,1", "feed/issue,2"])

    def test_the_remedy_hides_the_drafts(self):
        self.commit(issue(1, sharing="public"), issue(2))
        for lines in [["public feed", "where feed.sharing=public"], ["public feed if sharing=public"]]:
            self.serve_rules(*FEED, *lines)
            self.assertEqual(self.state(None), ["feed/1"])

    def test_an_alias_for_some_users_only_warns(self):
        for lines in [
            [MEMBERS, "grant feed.project_id=members.project_id"],
            [ADMINS, "grant feed if admins"],
            ["grant feed if token.role=editor"],
            ["key feed=", "public feed if sharing=public", "grant feed.owner=token.sub"],
            ["grant feed.id=issues.id"],
        ]:
            self.assertRegex(self.explain([*FEED, *lines]), "warning: .*an alias ignores")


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

    def test_a_uuid_without_its_tenant_only_warns(self):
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
            self.assertRegex(self.explain(lines), "warning: .*foreign key")

    def test_a_new_index_keeps_the_server_running(self):
        self.commit(insert("people", id=1, password=ANN, tag="acme"), issue(1, owner=1))
        rules = ["key people=", "grant people.password=token.sub", "grant people if tag=acme", "grant issues.owner=people.id"]
        self.serve_rules(*rules)
        self.commit("CREATE UNIQUE INDEX by_password ON people(password)")
        self.assert_last_run(rules, "issues", issue(2, owner=1), ["issues/1,1", "issues/1,2"])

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

    def test_comparing_only_the_tenant_warns(self):
        self.create_tenants()
        self.assertRegex(self.explain([*BOARDS, "grant cards.tenant=boards.tenant"]), "warning: .*foreign key")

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
