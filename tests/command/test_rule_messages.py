"""What `serve` says about a rule that cannot work: at the start, in its log, and with `--explain`."""

import json
import socket
import subprocess
import uuid

import tracker
from processes import KVWATCH, LIMIT
from teams import token
from tracker import (
    ADMINS,
    ANN,
    BY_TEAM,
    CY,
    EVE,
    MEMBERS,
    SEEN_BY_TEAM,
    as_flags,
    comment,
    insert,
    issue,
)

UUID = uuid.UUID("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11")
FILES = "CREATE TABLE files(id integer PRIMARY KEY, owner {}, tag text)"


class Explaining:
    def explain(self, claims, *lines):
        """Returns the indented lines below each rule and requirement."""
        line = [KVWATCH, "serve", self.source, *as_flags(lines), "--explain", json.dumps(claims)]
        done = subprocess.run(line, capture_output=True, text=True, timeout=LIMIT, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        sections, details = {}, None
        for text in done.stdout.splitlines():
            if text.startswith("  "):
                details.append(text.strip())
            else:
                details = sections[text] = []
        return sections


class BothDatabases(Explaining):
    def test_text_for_an_integer_column_is_logged(self):
        self.serve_rules(MEMBERS)
        self.assertEqual(self.state(token(sub="user_2abc")), ["clock/1"])
        self.logged("members.user_id=token.sub", "integer")

    def test_hyphens_against_32_digits_are_logged(self):
        self.commit(FILES.format("char(32)"), insert("files", id=1, owner=UUID.hex))
        self.install("clock", "files")
        self.serve_rules("grant files.owner=token.sub")
        self.assertEqual(self.granted(str(UUID)), [])
        self.logged("files.owner=token.sub", "hyphens")
        self.assertEqual(len(self.granted(UUID.hex)), 1)

    def test_equality_on_a_list_names_has(self):
        self.commit(f"CREATE TABLE files(id integer PRIMARY KEY, owners {self.LIST}, readers json)")
        self.install("clock", "files")
        self.serve_rules("grant files.owners=token.sub", "alias shared=files", "grant shared.readers=token.sub")
        self.logged("files.owners=token.sub", "has")
        self.logged("shared.readers=token.sub", "has")

    def create_tenants(self):
        self.commit(
            "CREATE TABLE boards(tenant integer, id integer, PRIMARY KEY(tenant, id))",
            """CREATE TABLE cards(id integer PRIMARY KEY, tenant integer, board integer, issue_id integer REFERENCES issues,
                FOREIGN KEY(tenant, board) REFERENCES boards)""",
        )
        self.install("clock", "members", "issues", "boards", "cards")

    def test_part_of_a_foreign_key_is_refused(self):
        self.create_tenants()
        for rule in ["cards.board=boards.id", "cards.board=members.project_id", "cards.board=token.boards"]:
            self.assertRegex(self.refusal(MEMBERS, "grant boards.tenant=token.tenant", f"grant {rule}"), f"{rule}.*foreign key")

    def test_working_rules_log_nothing(self):
        self.create_tenants()
        rules = [MEMBERS, BY_TEAM, "grant cards.issue_id=issues.id"]
        self.serve_rules(*rules)
        for sub in [ANN, EVE]:
            self.granted(sub)
        self.server.terminate()
        self.assertEqual([line for line in self.server.messages if any(rule.split()[1] in line for rule in rules)], [])

    def test_explain_prints_values_and_rows(self):
        self.commit(issue(1), issue(2, 4), issue(3, 5, sharing="public"), issue(4, deleted_at="today"))
        self.commit(*[comment(id, issue) for id, issue in enumerate([1, 1, 2, 3, 4, 99])])
        rules = [MEMBERS, SEEN_BY_TEAM, "grant seen if sharing=public", "grant comments.issue_id=seen.id"]
        sections = self.explain({"sub": CY}, "set seen=issues", "where issues.deleted_at=NULL", *rules)
        self.assertEqual(list(sections), rules)
        self.assertEqual(sections[MEMBERS], ["values: 9", "rows: 2"])
        self.assertRegex(sections[SEEN_BY_TEAM][0], r"^values: 3\W+4$")
        counts = [line for rule in rules for line in sections[rule] if line.startswith("rows:")]
        self.assertEqual(counts, ["rows: 2", "rows: 2", "rows: 1", "rows: 4"])
        self.assertNotIn("reason:", str(sections))


class SqliteTest(BothDatabases, tracker.Sqlite):
    LIST = "jsonb"


class PostgresTest(BothDatabases, tracker.Postgres):
    LIST = "text[]"


class LogTest(tracker.Sqlite):
    def test_a_missing_claim_is_logged_once(self):
        self.serve_rules("grant notes.org=token.org", "grant tasks.project_id=token.project")
        for sub in range(20):
            self.assertEqual(self.granted(str(sub), project=1), [])
        # Neither another rule nor another reason has to wait for its turn.
        self.granted(ANN, org="acme")
        self.granted(ANN, org="acme", project="first")
        self.logged("tasks.project_id=token.project", "has no claim")
        self.logged("tasks.project_id=token.project", "integer")
        self.assertEqual(len(self.logged("notes.org=token.org", "has no claim")), 1)

    def test_an_unverified_email_is_logged(self):
        self.commit(insert("notes", id=1, org="ann@example.com"))
        self.serve_rules("grant notes.org=token.email")
        self.assertEqual(self.granted(ANN, email="ann@example.com"), [])
        self.logged("notes.org=token.email", "email_verified")

    def test_a_malformed_rule_is_quoted(self):
        for line in [
            "grant tasks=project_id",
            "grant tasks.project_id=sub",
            "grant tasks.project_id==token.sub",
            "grant issues.reader_ids has",
            "grant issues if",
            "grant issues if issues.sharing=public and",
            "grant issues if issues.sharing=public or token.role=admin",
            "require token.aal",
        ]:
            with self.subTest(line):
                said = self.refusal(line, status=2)
                self.assertIn(line.split(" ", 1)[1], said)
                self.assertNotIn("<address>", said)


class SecretKeyTest(tracker.Sqlite):
    """A table without a primary key has a unique column in its keys."""

    FLAGS = ("--table=invites", "--columns=invites=tag")

    def setUp(self):
        super().setUp()
        self.commit("CREATE TABLE invites(passcode text NOT NULL UNIQUE, user_id integer, tag text)")
        self.commit(insert("invites", passcode="hunter2", user_id=7, tag="party"))
        self.install("invites")

    def test_serving_users_is_refused(self):
        self.assertIn("passcode", self.refusal("grant invites.user_id=token.sub", "columns invites=user_id,tag"))
        self.assertIn("passcode", self.refusal("table invites", "columns invites=tag"))
        self.assertIn("passcode", self.refusal("alias parties=invites", "grant parties", "columns parties=tag"))
        self.serve_rules("grant invites", "columns invites=passcode,tag")
        self.assertEqual(self.granted(ANN), ["invites/hunter2"])

    def test_other_commands_are_refused(self):
        for command, *rest in [("serve", "--listen=0"), ("tail", "--once"), ("run", "--once", "--", "cat")]:
            said = self.kvwatch(command, self.source, *self.FLAGS, *rest, status=1)
            self.assertIn("unique column `passcode`", said)
            self.assertNotIn("hunter2", said)

    def test_primary_key_needs_no_listing(self):
        self.commit("CREATE TABLE badges(id integer PRIMARY KEY, passcode text NOT NULL UNIQUE, tag text)")
        self.commit(insert("badges", id=1, passcode="hunter2", tag="party"))
        self.install("badges")
        self.assertIn('"row":{"id":1,"tag":"party"}', self.kvwatch("tail", self.source, "--table=badges", "--columns=tag", "--once"))


class ReadOnlySecretKeyTest(SecretKeyTest, tracker.ReadOnly):
    pass


class PartialKeyTest(tracker.Sqlite):
    KEY = "key issues=project_id,owner"

    def setUp(self):
        super().setUp()
        self.commit(issue(1, owner=7), issue(2, owner=8), issue(3, 30, owner=7), issue(4, 4, owner=7))

    def select(self, own, **where):
        return self.stream(own, rows=json.dumps({"table": "issues", "where": where}))

    def test_a_first_column_selects_within_the_grant(self):
        self.serve_rules(MEMBERS, BY_TEAM, self.KEY)
        for own in [token(sub=ANN), token(sub=CY), "operator"]:
            self.assertEqual(self.select(own, project_id=3).until("ready"), ["issues/3,7,1", "issues/3,8,2"])
        self.assertEqual(self.select(token(sub=ANN), project_id=4).until("ready"), [])
        self.assertEqual(self.select(token(sub=ANN), project_id=3, owner=8).until("ready"), ["issues/3,8,2"])
        self.assertEqual(self.select(token(sub=ANN), owner=7).status, 400)

    def test_a_token_still_needs_every_column(self):
        self.server = self.serve(self.source, *as_flags([self.KEY]), *self.keys())
        team = token(kvwatch={"prefixes": ["issues/3,"]})
        self.assertEqual(self.select(team, project_id=3).until("ready"), ["issues/3,7,1", "issues/3,8,2"])
        self.assertEqual(self.select(team, project_id=4).status, 403)
        partial = token(kvwatch={"rows": [{"table": "issues", "where": {"project_id": 3}}]})
        self.assertEqual(self.stream(partial).status, 403)


class ExplainTest(Explaining, tracker.Sqlite):
    def test_each_rule_without_rows_has_a_reason(self):
        self.commit(FILES.format("char(32)"), insert("files", id=1, owner=UUID.hex), issue(1))
        reasons = {
            MEMBERS: "integer",
            "grant files.owner=token.sub": "hyphens",
            "grant tasks.project_id=token.project": "has no claim",
            "grant notes.org=token.email": "email_verified",
            "grant issues if token.role=admin": "token.role",
        }
        sections = self.explain({"sub": str(UUID), "email": "ann@example.com", "role": "guest"}, *reasons)
        for rule, reason in reasons.items():
            self.assertRegex("\n".join(sections[rule]), f"(?m)^reason: .*{reason}")
            self.assertIn("rows: 0", sections[rule])

    def test_roles_come_from_the_database(self):
        self.commit(insert("admins", id=1, user_id=7), issue(1), issue(2))
        rule = "grant issues if admins"
        self.assertIn("rows: 2", self.explain({"sub": ANN}, ADMINS, rule)[rule])
        details = self.explain({"sub": EVE}, ADMINS, rule)[rule]
        self.assertIn("rows: 0", details)
        self.assertRegex("\n".join(details), "(?m)^reason: .*admins")

    def test_each_requirement_holds_or_fails(self):
        lines = ["require token.aal=aal2", "require token.sub!=NULL"]
        sections = self.explain({"sub": ANN, "aal": "aal1"}, *lines, MEMBERS)
        self.assertRegex(sections[lines[0]][0], "^fails: .")
        self.assertEqual(sections[lines[1]], ["holds"])

    def test_a_busy_port_does_not_matter(self):
        taken = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        # The command line of a running server works with the one flag added.
        flags = [*as_flags([MEMBERS]), *self.keys(), "--listen", taken.getsockname()[1]]
        said = self.kvwatch("serve", self.source, *flags, "--explain", '{"sub":"7"}')
        self.assertIn("rows: 1", said)
        self.assertNotIn("listening", said)

    def test_claims_must_be_a_json_object(self):
        for claims in ["sub=7", "[7]"]:
            self.assertIn("JSON", self.kvwatch("serve", self.source, *as_flags([MEMBERS]), "--explain", claims, status=2))
