"""Rules that show more or less than their author means, and migrations that they must survive."""

import httpx
import tracker
from processes import LIMIT, eventually
from teams import TABLES, Stream, token
from test_rule_messages import Explaining
from tracker import (
    ANN,
    BOB,
    BY_TEAM,
    EVE,
    MEMBERS,
    TRACKER,
    comment,
    insert,
    issue,
    series,
    update,
)
from users import bearer

ME, EVERYBODY, OWNED = "grant me.tag=token.sub", "grant me", "grant issues.owner=me.id"


class Warnings:
    def warnings(self, *lines):
        """Returns all warnings of a start."""
        self.serve_rules(*lines).terminate()
        return "".join(line for line in self.server.messages if "warning:" in line)


class BothDatabases:
    def test_ids_become_text_in_two_steps(self):
        self.commit(insert("tasks", id=1, project_id=3))
        rules = [MEMBERS, "grant tasks.project_id=members.project_id"]
        self.serve_rules(*rules)
        before = self.reader(ANN).stream
        bookmark = before.bookmark
        self.commit(*self.project_as_text("tasks"))
        self.commit("DELETE FROM members WHERE id = 1", insert("tasks", id=2, project_id="3", tag="secret"), update("members", 2, project_id=3))
        self.logged("tasks.project_id=members.project_id")
        during = Stream(self.server.url, token(sub=ANN))
        self.addCleanup(during.close)
        self.assertIn("tasks.project_id=members.project_id", self.refusal(*rules))
        self.commit(*self.project_as_text("members"))
        eventually(lambda: "tasks/'3',2" in (self.state(token(sub=BOB)) or []), lambda: self.server.messages)
        after = self.stream(token(sub=ANN), after=bookmark)
        self.assertEqual(after.until("ready"), ["clock/1"])
        self.assertIn("reset", after.seen)
        for stream in [before, during]:
            stream.until("end")
            self.assertNotIn("secret", stream.text)


class MissingTable:
    def test_nobody_has_rows_of_a_missing_table(self):
        self.commit(issue(1), comment(1, tag="secret"))
        self.serve_rules(*TRACKER)
        eve = self.reader(EVE).stream
        self.commit("DROP TABLE comments")
        self.logged("comments")
        self.commit(update("issues", 1, sharing="public"))
        eventually(lambda: "issues/1" in (self.state(token(sub=EVE)) or []), lambda: self.server.messages)
        self.assertEqual([self.granted(EVE), self.granted(ANN)], [["issues/1"]] * 2)
        while "issues/1" not in eve.text and eve.next()[0] != "end":
            pass
        self.assertNotIn("secret", eve.text)


class SqliteTest(BothDatabases, MissingTable, tracker.Sqlite):
    def project_as_text(self, table):
        return [
            f"CREATE TABLE copy(id integer PRIMARY KEY, {TABLES[table].replace('project_id integer', 'project_id text')} tag text)",
            f"INSERT INTO copy SELECT * FROM {table}",
            f"DROP TABLE {table}",
            f"ALTER TABLE copy RENAME TO {table}",
        ]


class ReadOnlyTest(MissingTable, tracker.ReadOnly):
    pass


class PostgresTest(BothDatabases, tracker.Postgres):
    def project_as_text(self, table):
        return [f"ALTER TABLE {table} ALTER project_id TYPE text"]


class WarningTest(Warnings, Explaining, tracker.Sqlite):
    def test_a_set_or_a_narrow_parent_gets_no_warning(self):
        self.assertEqual(self.warnings(*TRACKER), "")
        self.assertEqual(self.warnings("set me=people", ME, OWNED, "grant people"), "")

    def test_an_id_that_is_named_tenant_counts(self):
        self.commit("CREATE TABLE renters(landlord text, id integer, PRIMARY KEY(landlord, id))")
        self.commit("CREATE TABLE rents(id integer PRIMARY KEY, landlord text, tenant_id integer, FOREIGN KEY(landlord, tenant_id) REFERENCES renters)")
        self.assertIn("`rents.tenant_id` is only a part", self.refusal("grant rents.tenant_id=token.renter"))

    def test_explain_names_the_rules_in_between(self):
        self.commit(insert("people", id=1, tag=ANN), issue(1, owner=1))
        role, owned = "grant notes if members", f"{OWNED} if token.aal=aal2"
        lines = [ME, owned, EVERYBODY, MEMBERS, BY_TEAM, role, "set me=people", "key issues="]
        for claims, expected in [({"sub": ANN}, [[ME, EVERYBODY], [MEMBERS], [MEMBERS]]), ({}, [[EVERYBODY], [], []])]:
            sections = self.explain({**claims, "aal": "aal2"}, *lines)
            for rule, through in zip([owned, BY_TEAM, role], expected, strict=True):
                self.assertEqual([line for line in sections[rule] if "through:" in line], [f"through: {line}" for line in through])

    def test_a_filter_that_swallows_syntax_warns(self):
        self.commit(issue(1, tag="R and D"))
        source = [self.source, "--table=issues", "--once"]
        self.assertRegex(self.kvwatch("tail", *source, "--where=tag='a' AND sharing='b'"), "warning:.*is one value")
        job = ["--incremental", "--position", self.directory / "job", "--", "cat"]
        self.assertRegex(self.kvwatch("run", *source, "--where=tag='a' OR tag='b'", *job), "warning:.*is one value")
        said = self.kvwatch("tail", *source, "--where=tag=R and D")
        self.assertIn("issues/1", said)
        self.assertNotIn("warning:", said)

    def test_a_rule_that_swallows_syntax_warns(self):
        lines = ["where notes.tag='a' OR tag='b'", "grant notes.org=token.org||token.sub"]
        file = self.directory / "app.rules"
        file.write_text("\n".join(lines))
        for said in [self.warnings(*lines), self.warnings(f"rules {file}")]:
            self.assertIn("is one value", said)
            self.assertIn("is the name of one claim", said)
        self.assertEqual(self.warnings("where notes.tag=R and D", "grant notes.org=token.https://app.example/orgs"), "")

    def test_the_advice_for_two_required_values_works(self):
        for values in ["admin,staff", "admin or token.role=staff"]:
            said = self.refusal(f"require token.role={values}", status=2)
            self.assertIn("if token.", said)
            self.assertNotIn("repeat", said)
        self.commit(issue(1))
        self.serve_rules("key issues=", "grant issues if token.role=admin", "grant issues if token.role=staff")
        self.assertEqual([self.granted(ANN, role=role) for role in ["admin", "staff", "guest"]], [["issues/1"], ["issues/1"], []])


class ManyGroupsTest(tracker.Sqlite):
    def serve_projects(self, *lines):
        """Ann has 501 projects and Bob 499. Twenty tables build on them."""
        self.commit("DELETE FROM members", series(1000, "members", user_id="7 + (id > 501)", project_id="id"), insert("tasks", id=1, project_id=3))
        tables = [line for nth in range(20) for line in [f"alias t{nth}=tasks", f"grant t{nth}.project_id=members.project_id"]]
        self.serve_rules(MEMBERS, *tables, *lines)

    def test_many_groups_fit_the_default_memory(self):
        self.serve_projects()
        self.assertEqual(len(self.granted(ANN)), 20)

    def test_a_refusal_above_both_limits_is_logged(self):
        self.serve_projects("max-user-memory 1MiB")
        refusal = httpx.get(f"{self.server.url}/v1/watch", headers=bearer(token(sub=ANN)), timeout=LIMIT)
        # A rule may name a set, of which users learn nothing.
        self.assertEqual((refusal.status_code, "project_id" in refusal.text), (403, False))
        self.logged("members.project_id", "--max-user-memory")
        self.assertEqual(self.stream(token(sub=BOB)).status, 429)

    def test_inherited_groups_count(self):
        self.serve_projects("max-user-memory 1MiB", "grant comments.issue_id=t0.id")
        self.assertEqual(self.stream(token(sub=BOB)).status, 403)

    def test_groups_of_sets_are_charged(self):
        self.serve_rules("max-user-memory 256KiB", "set mine=members", "grant mine.user_id=token.ids", "grant issues if mine")
        self.assertEqual([self.stream(token(sub=ANN, ids=list(range(count)))).status for count in [1, 500]], [200, 429])
