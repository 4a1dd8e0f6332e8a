"""What holds for every rule: a grant ends first, needs its tables, has no past, and keeps users apart."""

import contextlib

import tracker
from processes import eventually
from teams import token
from tracker import (
    ADMINS,
    ANN,
    BOB,
    BY_TEAM,
    COMMENTS,
    CY,
    EVE,
    MEMBERS,
    TRACKER,
    comment,
    insert,
    issue,
    series,
    update,
)

ADMIN = insert("admins", id=1, user_id=10)
WITH_ADMINS = [*TRACKER, ADMINS, "grant seen if admins"]


class EverySource:
    def test_a_grant_ends_before_any_part(self):
        self.commit(issue(1), ADMIN)
        self.serve_rules(*WITH_ADMINS)
        readers = self.readers(ANN, EVE)
        self.commit(series(500, "comments", issue_id=1, tag=repr("x" * 200)), "DELETE FROM members WHERE id = 1", "DELETE FROM admins")
        for reader in readers:
            self.assertEqual(reader.stream.until("end"), [])
            self.assertIn('"expired"', reader.stream.text)

    def test_a_regrouped_membership_ends_grants_first(self):
        self.commit(issue(1), comment(1, author=5), insert("people", id=5, tag="author"))
        self.serve_rules(tracker.MEMBERS, tracker.BY_TEAM, tracker.COMMENTS, "grant people.id=comments.author")
        cy, ann = self.readers(tracker.CY, ANN)
        self.assertIn("people/5,5", ann.rows)
        [changes] = self.effects([cy], update("people", 5, tag="new"), update("issues", 1, project_id=4))
        self.assertEqual(changes, {"issues/3,1": None, "issues/4,1": "issue", "people/5,5": "new"})
        self.assertEqual(ann.stream.until("end"), [])
        self.assertEqual(self.granted(ANN), [])

    def assert_eve_never_gets_the_secret(self, *transactions, then=()):
        """The transactions take issue 1 from Eve, and add a secret comment. `then` ends the absence of a table."""
        streams = [self.reader(EVE).stream]
        self.assertIn("issues/1", streams[0].text)
        for statements in transactions:
            self.commit(*statements)
        if then:
            self.server.says(then[0])
            streams.append(self.stream(token(sub=EVE)))
            self.commit(then[1])
        eventually(lambda: "comments/1,1" in (self.state(token(sub=ANN)) or []), lambda: self.server.messages)
        self.assertEqual(self.granted(EVE), [])
        self.commit(update("clock", 1, tag="last"))
        for stream in streams:
            while stream.status == 200 and '\\"last\\"' not in stream.text and stream.next()[0] != "end":
                pass
            self.assertNotIn("secret", stream.text)

    def test_a_renamed_parent_grants_nothing_new(self):
        self.commit(issue(1, sharing="public"))
        self.serve_rules(*TRACKER)
        steps = ["ALTER TABLE issues RENAME TO former", update("former", 1, sharing="private"), comment(1, tag="secret")]
        self.assert_eve_never_gets_the_secret(*[[step] for step in steps], then=("(`|no table )issues", "ALTER TABLE former RENAME TO issues"))

    def test_a_renamed_role_grants_nothing_new(self):
        self.commit(issue(1), ADMIN)
        self.serve_rules(*WITH_ADMINS)
        steps = ["ALTER TABLE admins RENAME TO former", "DELETE FROM former", comment(1, tag="secret")]
        self.assert_eve_never_gets_the_secret(*[[step] for step in steps], then=("(`|no table )admins", "ALTER TABLE former RENAME TO admins"))

    def test_a_rewritten_parent_grants_nothing_new(self):
        self.commit(issue(1, sharing="public"), comment(2))
        self.serve_rules(*TRACKER)
        # PostgreSQL describes a table before its first change, and that causes a check anyway.
        self.effects(self.readers(EVE), update("comments", 2, tag="described"))
        self.assert_eve_never_gets_the_secret([*self.hide_issues_unseen(), comment(1, tag="secret")])

    def test_a_lost_column_meets_no_condition(self):
        self.commit(issue(1))
        self.serve_rules("grant issues if issues.deleted_at=NULL", "columns issues=tag", COMMENTS)
        eve = self.reader(EVE)
        self.commit("ALTER TABLE issues RENAME deleted_at TO removed_at", update("issues", 1, removed_at="today"), comment(1, tag="secret"))
        self.server.says("no column `deleted_at`")
        eve.stream.until("end")
        self.assertNotIn("secret", eve.stream.text)

    def test_a_wider_key_makes_parents_a_membership(self):
        self.commit(issue(1), comment(1))
        self.serve_rules(MEMBERS, BY_TEAM, COMMENTS)
        self.assertEqual(self.granted(BOB), [])
        self.commit(*self.widen_issues(), issue(1, 4))
        eventually(lambda: self.state(token(sub=BOB), prefix="comments/") == ["comments/1,1"], lambda: self.server.messages)
        self.assertIn("comments/1,1", self.granted(ANN))
        ann, bob = self.readers(ANN, BOB)
        self.assertEqual(self.effects([ann], comment(2), "DELETE FROM issues WHERE project_id = 4"), [{"comments/1,2": "comment"}])
        self.assertEqual(bob.stream.until("end"), [])
        self.assertEqual(self.granted(BOB), [])

    def test_a_wider_key_is_checked_before_publishing(self):
        self.commit(issue(1))
        self.serve_rules(*TRACKER)
        readers = self.readers(ANN, EVE)
        # As a membership, `issues` may not have two rules.
        self.commit(*self.widen_issues(), issue(1, 4, sharing="public"), comment(1))
        self.server.says("one rule")
        self.assertEqual([reader.stream.until("end") for reader in readers], [[], []])
        self.server.says("until the tables fit")


class BothDatabases:
    def test_equal_values_of_two_rules_stay_apart(self):
        self.commit(issue(1, 10, owner=3), issue(2, 30, owner=70), comment(1), comment(2, 2))
        self.serve_rules(*TRACKER, "grant seen.owner=token.sub")
        self.assertEqual([self.granted(sub) for sub in [ANN, EVE, "03", "3"]], [[], [], [], ["comments/1,1", "issues/1"]])

    def test_groups_compare_text_by_bytes(self):
        names = ["a", "A", "a ", "a,", "a,1", "a%2C", "a/", "7", "'7'", "07", "NULL"]
        self.commit(
            f"CREATE TABLE pages(name text PRIMARY KEY, owner text {self.NO_CASE}, editor text, tag text)",
            f"CREATE TABLE edits(id integer PRIMARY KEY, page text {self.NO_CASE}, tag text)",
            *[insert("pages", name=name, owner=name, tag=name) for name in names],
            *[insert("edits", id=id, page=name, tag=name) for id, name in enumerate([*names, None])],
        )
        self.install("clock", "pages", "edits")
        seen = ["set seen=pages", "grant seen.owner=token.sub", "grant seen.editor=token.sub"]
        self.serve_rules(*seen, "key pages=", "grant pages.name=seen.name", "grant edits.page=seen.name")
        for name in names:
            self.assertEqual(list(self.reader(name).tags().values()), [name, name])
        self.assertEqual([self.granted(sub) for sub in [7, None, ""]], [[]] * 3)


class SqliteMigrations:
    NO_CASE = "COLLATE NOCASE"

    def hide_issues_unseen(self):
        triggers = dict(self.sql("SELECT name, sql FROM sqlite_master WHERE type = 'trigger' AND tbl_name = 'issues'"))
        return [*[f"DROP TRIGGER {name}" for name in triggers], "UPDATE issues SET sharing = 'private'", *triggers.values()]

    def widen_issues(self):
        create = f"CREATE TABLE wider(id integer, {tracker.TABLES['issues']} tag text, PRIMARY KEY(id, project_id))"
        return [create, "INSERT INTO wider SELECT * FROM issues", "DROP TABLE issues", "ALTER TABLE wider RENAME TO issues"]


class SqliteTest(EverySource, BothDatabases, SqliteMigrations, tracker.Sqlite):
    pass


class ReadOnlyTest(EverySource, SqliteMigrations, tracker.ReadOnly):
    pass


class PostgresTest(EverySource, BothDatabases, tracker.Postgres):
    NO_CASE = ""

    def hide_issues_unseen(self):
        return ["ALTER TABLE issues ALTER sharing TYPE text USING 'private'"]

    def widen_issues(self):
        return ["ALTER TABLE issues DROP CONSTRAINT issues_pkey, ADD PRIMARY KEY(id, project_id)"]


class PastTest(tracker.Sqlite):
    """A comment is added and deleted while only team 3 reads its issue."""

    def replay(self, sub, *statements, **claims):
        """Returns what a user gets after these statements who rewinds their bookmark to their first request."""
        self.commit(issue(1))
        self.serve_rules(*WITH_ADMINS, "grant seen if token.role=admin", "grant remarks.issue_id=seen.id if token.role=staff")
        revision = self.reader(sub).stream.bookmark.split("-")[1]
        additions = [comment(1, tag="secret"), insert("remarks", id=1, issue_id=1, tag="internal")]
        for transaction in [additions, ["DELETE FROM comments", "DELETE FROM remarks"], [comment(2), *statements]]:
            self.commit(*transaction)
            self.sync()
        epoch = self.reader(sub, **claims).stream.bookmark.split("-")[0]
        with contextlib.closing(self.stream(token(sub=sub, **claims), after=f"{epoch}-{revision}")) as forged:
            while "comments/1,2" not in forged.text:
                self.assertNotEqual(forged.next()[0], "end")
            return forged.text

    def test_a_lasting_grant_has_its_past(self):
        self.assertIn("secret", self.replay(CY))

    def test_a_new_claim_has_no_past(self):
        self.assertNotIn("secret", self.replay(EVE, role="admin"))

    def test_a_new_role_has_no_past(self):
        self.assertNotIn("secret", self.replay(EVE, ADMIN))

    def test_a_new_team_has_no_past(self):
        self.assertNotIn("secret", self.replay(BOB, insert("members", id=5, user_id=8, project_id=3)))

    def test_a_published_issue_has_no_past(self):
        self.assertNotIn("secret", self.replay(EVE, update("issues", 1, sharing="public")))

    def test_new_staff_get_no_earlier_remarks(self):
        self.assertNotIn("internal", self.replay(CY, role="staff"))
