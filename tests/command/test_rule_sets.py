"""Sets, which grant without being served, and comparisons that are joined by `and`."""

import json

import tracker
from teams import token
from tracker import ANN, BOB, CY, EVE, MEMBERS, comment, insert, issue, update

MINE = ["set mine=members", "grant mine.user_id=token.sub"]
BY_SET = [*MINE, "grant issues.project_id=mine.project_id"]
TWO_CLAIMS = "grant issues.owner=token.sub and issues.project_id=token.team"


class BothDatabases:
    def test_a_set_is_served_to_nobody(self):
        self.commit(issue(1))
        self.serve_rules(*BY_SET)
        for own in [token(sub=ANN), "operator"]:
            reader = tracker.Reader(self.stream(own, _types=""))
            self.assertEqual(list(reader.rows), ["clock/1", "issues/3,1"])
            self.assertEqual(self.effects([reader], update("members", 1, tag=own)), [{}])
            self.assertIn('"types"', reader.stream.text)
            self.assertNotRegex(reader.stream.text, "mine|members|user_id")
            for name in ["mine", "members"]:
                self.assertEqual(self.stream(own, prefix=f"{name}/").status, 403)
                by_row = self.stream(own, rows=json.dumps({"table": name, "where": {"id": 1}}))
                self.assertIn(by_row.status, [400, 403])
                self.assertNotIn("user_id", by_row.text)

    def test_showing_a_table_widens_no_set(self):
        self.commit(insert("people", id=1, password="ann"), insert("people", id=2, password="bob"), issue(1, owner=1))
        self.serve_rules("set me=people", "grant me.password=token.sub", "grant issues.owner=me.id", "grant people", "columns people=tag")
        ann, bob = readers = self.readers("ann", "bob")
        self.assertEqual([list(ann.tags()), list(bob.tags())], [["issues/1,1", "people/1", "people/2"], ["people/1", "people/2"]])
        self.assertEqual(self.effects(readers, update("people", 1, password="bob")), [{"issues/1,1": None}, {"issues/1,1": "issue"}])
        self.assertNotIn("password", ann.stream.text + bob.stream.text)

    def test_the_tables_where_holds_for_a_set(self):
        self.commit(issue(1), issue(2, 4), issue(3, 5), insert("members", id=5, user_id=9, project_id=5))
        own = ["where mine.project_id=3", "where mine.project_id=5"]
        self.serve_rules(*BY_SET, *own, "where members.project_id=3", "where members.project_id=4", "where members.deleted_at=NULL")
        cy = self.reader(CY)
        self.assertEqual(list(cy.rows), ["clock/1", "issues/3,1"])
        self.assertEqual(self.stream("operator", prefix="members/").status, 403)
        self.commit(issue(4), update("members", 3, deleted_at="today"))
        self.assertEqual(cy.stream.until("end"), [])
        self.assertEqual(self.granted(CY), [])

    def test_every_claim_must_match(self):
        self.commit(issue(1, owner=7), issue(2, 4, owner=7), issue(3, owner=8), issue(4, None, owner=7))
        self.serve_rules("key issues=", TWO_CLAIMS)
        self.assertEqual(self.granted(ANN, team=3), ["issues/1"])
        self.assertEqual(self.granted(ANN, team=[3, 4]), ["issues/1", "issues/2"])
        for claims in [{}, {"team": None}, {"team": "NULL"}, {"team": []}]:
            self.assertEqual(self.granted(ANN, **claims), [], claims)

    def test_comparisons_mean_one_row_of_a_membership(self):
        self.commit(update("members", 3, tag="a"), update("members", 4, tag="b"))
        self.commit(issue(1, 3, "a"), issue(2, 3, "b"), issue(3, 4, "b"), issue(4, 3, None))
        self.serve_rules(*MINE, "key issues=", "grant issues.project_id=mine.project_id and issues.tag=mine.tag")
        cy = self.reader(CY)
        self.assertEqual([list(cy.tags()), self.granted(ANN)], [["issues/1", "issues/3"], []])
        # Each column keeps its values, and only the pairs change.
        self.commit(update("members", 3, tag="b"), update("members", 4, tag="a"))
        self.assertEqual(cy.stream.until("end"), [])
        self.assertEqual(self.granted(CY), ["issues/2"])

    def test_a_whole_composite_key_makes_a_parent(self):
        self.commit("CREATE TABLE boards(tenant integer, id integer, owner integer, PRIMARY KEY(tenant, id))")
        self.commit("INSERT INTO boards VALUES(1, 3, 7), (2, 3, 8)", issue(1, owner=1), issue(2, owner=2), issue(3), issue(4, 1, owner=3))
        self.install("clock", "boards", "issues")
        boards = ["set own=boards", "grant own.owner=token.sub", "grant own if token.role=admin"]
        self.serve_rules(*boards, "key issues=project_id", "grant issues.project_id=own.id and issues.owner=own.tenant")
        readers = self.readers(ANN, BOB)
        self.assertEqual([list(reader.tags()) for reader in readers], [["issues/3,1"], ["issues/3,2"]])
        self.assertEqual(self.effects(readers, "UPDATE boards SET owner = 8"), [{"issues/3,1": None}, {"issues/3,1": "issue"}])


class SqliteTest(BothDatabases, tracker.Sqlite):
    def test_a_set_can_be_a_role(self):
        self.commit(issue(1))
        self.serve_rules(*MINE, "grant issues if mine")
        self.assertEqual([self.granted(ANN), self.granted(EVE)], [["issues/1"], []])

    def test_key_and_columns_change_no_set(self):
        self.commit(issue(1))
        self.serve_rules(*BY_SET, "key mine=active", "columns mine=tag")
        self.assertEqual([self.granted(ANN), self.granted(BOB)], [["issues/3,1"], []])

    def test_an_unused_set_warns(self):
        self.serve_rules(*MINE)
        self.logged("warning:", "mine")

    def test_a_claim_narrows_a_parent(self):
        self.commit(issue(1), comment(1, author=7), comment(2, author=8), comment(3, author=7, tag=None))
        self.serve_rules(*BY_SET, "key comments=", "grant comments.issue_id=issues.id and comments.author=token.sub if tag!=NULL")
        moved = self.effects(self.readers(ANN, BOB), update("issues", 1, project_id=4))
        self.assertEqual(moved, [{"comments/1": None, "issues/3,1": None}, {"comments/2": "comment", "issues/4,1": "issue"}])

    def test_parts_do_not_run_together(self):
        pairs = [("a,b", "c"), ("a", "b,c"), ("ab", "c"), ("a", "bc"), ("a%2Cb", "c")]
        self.commit(*[insert("notes", id=id, org=org, tag=tag) for id, (org, tag) in enumerate(pairs)])
        self.serve_rules("key notes=", "grant notes.org=token.org and notes.tag=token.sub")
        self.assertEqual([self.granted(tag, org=org) for org, tag in pairs], [[f"notes/{id}"] for id in range(len(pairs))])

    def test_mistaken_sets_fail_the_start(self):
        for remedy, lines in [
            ("serve", MINE),
            ("one rule", [*BY_SET, "grant mine.id=token.invite"]),
            ("one rule", [*MINE, "grant mine.id=token.invite", "grant issues if mine"]),
            ("no rule", ["set mine=members", "grant issues if mine"]),
            ("mine", [*BY_SET, "alias mine=members"]),
        ]:
            self.assertIn(remedy, self.refusal(*lines))

    def test_mistaken_comparisons_fail_the_start(self):
        self.assertIn("--key", self.refusal(TWO_CLAIMS))
        for status, remedy, rule in [
            (1, "one other table", "issues.project_id=members.project_id and issues.owner=people.id"),
            (1, "grants one table", "issues.owner=token.sub and people.id=token.sub"),
            (2, "`has`", "issues.reader_ids has token.sub and issues.owner=token.sub"),
            (2, "users can change", "issues.owner=token.sub and issues.tag=token.user_metadata.tag"),
        ]:
            self.assertIn(remedy, self.refusal(MEMBERS, "grant people", "key issues=", f"grant {rule}", status=status))

    def test_has_after_and_warns_and_grants_nothing(self):
        self.commit(issue(1, owner=7, reader_ids="[7]"))
        self.serve_rules("grant issues.owner=token.sub and issues.reader_ids has token.sub")
        self.assertEqual(self.granted(ANN), [])
        self.logged("warning:", "is the name of one claim", "`has`")


class PostgresTest(BothDatabases, tracker.Postgres):
    pass
