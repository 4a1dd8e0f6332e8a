"""Rows that have several groups or inherit them: their changes, their states, and what the operator sees."""

import json

import httpx
import tracker
from browser import browser
from maps import MapError, Maps
from processes import LIMIT, eventually
from teams import token
from tracker import (
    ANN,
    BOB,
    BY_TEAM,
    COMMENTS,
    CY,
    EVE,
    MEMBERS,
    TRACKER,
    Reader,
    comment,
    insert,
    issue,
    series,
    update,
)
from users import bearer

ROWS = {"comments/1,1": "comment", "issues/1": "issue"}
GONE = dict.fromkeys(ROWS)
LONG = "x" * 200


class EverySource:
    def test_children_move_with_their_parent(self):
        self.commit(issue(1), comment(1), insert("votes", id=1, comment_id=1, tag="vote"))
        self.serve_rules(*TRACKER, "grant votes.comment_id=comments.id")
        readers, rows = self.readers(ANN, BOB, CY, EVE), ROWS | {"votes/1,1": "vote"}
        self.assertEqual(self.effects(readers, update("issues", 1, project_id=4)), [dict.fromkeys(rows), rows, {}, {}])
        self.assertEqual(self.effects(readers, "DELETE FROM issues"), [{}, dict.fromkeys(rows), dict.fromkeys(rows), {}])

    def test_a_child_can_change_its_parent(self):
        self.commit(issue(1), issue(2, 4), comment(1))
        self.serve_rules(*TRACKER)
        old, new = {"comments/1,1": None}, {"comments/2,1": "comment"}
        self.assertEqual(self.effects(self.readers(ANN, BOB, CY), update("comments", 1, issue_id=2)), [old, new, old | new])

    def test_a_new_issue_resets_nobody(self):
        self.serve_rules(MEMBERS, BY_TEAM, COMMENTS)
        effects = self.effects(self.readers(ANN, BOB), issue(1), comment(1))
        self.assertEqual(effects, [{"issues/3,1": "issue", "comments/1,1": "comment"}, {}])

    def test_losing_one_of_two_reasons_is_silent(self):
        self.commit(issue(1, sharing="public"), comment(1))
        self.serve_rules(*TRACKER)
        readers = self.readers(ANN, EVE)
        self.assertEqual(self.effects(readers, update("issues", 1, sharing="private")), [{}, GONE])
        self.assertEqual(self.effects(readers, update("issues", 1, sharing="public")), [{}, ROWS])
        self.assertEqual(self.effects(readers, update("issues", 1, project_id=4)), [{}, {}])

    def test_a_change_of_hidden_columns_is_silent(self):
        self.commit(issue(1, sharing="public"), comment(1))
        self.serve_rules(*TRACKER, "columns comments=issue_id,tag")
        readers = [*self.readers(ANN, EVE), Reader(self.stream("operator"))]
        self.assertEqual(self.effects(readers, update("issues", 1, owner=8), update("comments", 1, author=8)), [{}] * 3)

    def test_new_readers_get_no_earlier_value(self):
        self.commit(issue(1, tag="draft"), comment(1, tag="draft"), comment(2, tag="draft"))
        self.serve_rules(*TRACKER)
        readers = self.readers(ANN, EVE)
        edits = [update("issues", 1, sharing="public", tag="issue"), update("comments", 1, tag="comment"), "DELETE FROM comments WHERE id = 2"]
        self.assertEqual(self.effects(readers, *edits), [ROWS | {"comments/1,2": None}, ROWS])
        self.assertNotIn("draft", readers[1].stream.text)
        self.assertRegex(readers[0].stream.text, '"prev":"{[^}]*draft')

    def test_hiding_an_issue_hides_its_new_comment(self):
        self.commit(issue(1, sharing="public"), issue(2, sharing="public"))
        self.serve_rules(*TRACKER)
        readers = self.readers(ANN, EVE)
        for id, order in [(1, 1), (2, -1)]:
            statements = [update("issues", id, sharing="private"), comment(id, id, tag="secret")][::order]
            self.assertEqual(self.effects(readers, *statements), [{f"comments/{id},{id}": "secret"}, {f"issues/{id}": None}])
        self.assertNotIn("secret", readers[1].stream.text)

    def test_a_comment_waits_for_its_issue(self):
        self.serve_rules(*TRACKER, "where issues.deleted_at=NULL", "grant seen if token.role=admin")
        readers = [self.reader(ANN), self.reader(EVE, role="admin")]
        self.assertEqual(self.effects(readers, comment(1), comment(2, None)), [{}, {}])
        self.assertEqual(self.effects(readers, issue(1, deleted_at="today")), [{}, {}])
        self.assertEqual(self.granted(EVE, role="admin"), [])
        self.assertEqual(self.effects(readers, update("issues", 1, deleted_at=None)), [ROWS, ROWS])
        self.assertEqual(self.effects(readers, update("issues", 1, deleted_at="today")), [GONE, GONE])

    def test_only_staff_among_the_readers_get_remarks(self):
        self.commit(issue(1), insert("remarks", id=1, issue_id=1, tag="internal"))
        self.serve_rules(*TRACKER, "grant remarks.issue_id=seen.id if token.role=staff")
        readers = [self.reader(ANN, role="staff"), self.reader(CY), self.reader(EVE, role="staff"), self.reader(BOB)]
        self.assertEqual(["remarks/1,1" in reader.rows for reader in readers], [True, False, False, False])
        self.assertEqual(self.effects(readers, update("remarks", 1, tag="internal too")), [{"remarks/1,1": "internal too"}, {}, {}, {}])
        shown = {"issues/1": "issue"}
        published = self.effects(readers, update("issues", 1, sharing="public"))
        self.assertEqual(published, [{}, {}, shown | {"remarks/1,1": "internal too"}, shown])
        self.assertNotIn("internal", readers[1].stream.text + readers[3].stream.text)

    def test_the_operator_gets_each_row_once(self):
        self.commit(issue(1, sharing="public"), issue(2, None), issue(3, deleted_at="today"), comment(1), comment(2, 3), comment(3, 99))
        origin = self.serve_rules(*TRACKER, "where issues.deleted_at=NULL")
        operator = Reader(self.stream("operator"))
        tables = [f"--table={name}" for name in ["clock", "comments", "issues"]]
        self.server = self.serve(origin.url, *tables, env={"KVWATCH_TOKEN": "operator"})
        readers = [operator, Reader(self.stream("anybody"))]
        self.server = origin
        for reader in readers:
            self.assertEqual(list(reader.tags()), ["comments/1,1", "comments/3,2", "comments/99,3", "issues/1", "issues/2"])
        self.assertEqual(self.effects(readers, update("issues", 1, project_id=4, sharing="private")), [{}, {}])
        self.assertEqual(self.effects(readers, issue(99, sharing="public"), "DELETE FROM issues WHERE id = 1"), [{"issues/99": "issue", "issues/1": None}] * 2)
        self.assertEqual(self.effects(readers, "UPDATE comments SET tag = 'new'"), [{f"comments/{key}": "new" for key in ["1,1", "3,2", "99,3"]}] * 2)


class LargeTransactions:
    def test_parts_never_split_a_regrouped_row(self):
        count = 2000
        self.commit(issue(1), series(count, "comments", issue_id=1, tag="'old'"))
        self.serve_rules(*TRACKER)
        ann, bob, cy = self.readers(ANN, BOB, CY)
        self.commit(f"UPDATE comments SET tag = '{LONG}'", update("issues", 1, project_id=4))
        sizes = [len(reader.transaction()) for reader in [ann, bob, cy]]
        self.assertEqual(sizes, [count + 1, count + 1, count])
        self.assertGreater(cy.parts, 1)
        self.assertEqual([ann.tags(), bob.tags()], [{}, cy.tags()])
        self.assertEqual(set(cy.tags().values()), {"issue", LONG})
        self.assertNotIn(LONG, ann.stream.text)
        self.assertNotIn('old\\"', bob.stream.text)
        # For a member of both teams, nothing is left of a move, or only one change.
        self.assertEqual(self.effects([cy], update("issues", 1, project_id=3)), [{}])
        moved = self.effects([cy], update("issues", 1, project_id=4), update("comments", 1500, tag="new"))
        self.assertEqual(moved, [{"comments/1,1500": "new"}])


class SqliteTest(EverySource, LargeTransactions, tracker.Sqlite):
    pass


class ReadOnlyTest(EverySource, tracker.ReadOnly):
    pass


class PostgresTest(EverySource, LargeTransactions, tracker.Postgres):
    pass


class RequestTest(tracker.Sqlite):
    def join_teams(self):
        """Eve is in teams 100 to 199. Each has ten issues with one comment."""
        teams = [insert("members", id=team, user_id=10, project_id=team) for team in range(100, 200)]
        self.commit(*teams, series(1000, "issues", project_id="100 + id % 100", tag="'issue'"))
        self.commit(series(1000, "comments", issue_id="id", tag="'comment'"))
        self.serve_rules(*TRACKER)

    def assert_follows_comment_one(self, reader):
        self.assertEqual(self.effects([reader], update("issues", 1, project_id=150)), [{}])
        edits = [update("issues", 1, project_id=199), update("comments", 1, tag="new"), update("comments", 1000, tag="other")]
        self.assertEqual(self.effects([reader], *edits), [{"comments/1,1": "new"}])
        self.assertEqual(self.effects([reader], update("issues", 1, project_id=3)), [{"comments/1,1": None}])

    def test_a_hundred_teams_and_a_thousand_keys(self):
        self.join_teams()
        keys = [f"comments/{id},{id}" for id in range(1, 1000)]
        eve = self.reader(EVE, {"key": [*keys, "clock/1"], "post": True})
        self.assertEqual(list(eve.tags()), sorted(keys))
        self.assert_follows_comment_one(eve)

    def test_a_hundred_teams_and_one_issue(self):
        self.join_teams()
        query = {"rows": json.dumps({"table": "comments", "where": {"issue_id": 1}}), "key": "clock/1"}
        eve = self.reader(EVE, query)
        self.assertEqual([list(eve.tags()), self.reader(ANN, query).tags()], [["comments/1,1"], {}])
        self.assert_follows_comment_one(eve)

    def test_many_issues_lock_nobody_out(self):
        self.commit(series(10_001, "issues", project_id=3), comment(1, 10_001))
        self.serve_rules(MEMBERS, BY_TEAM, COMMENTS)
        self.assertEqual(self.reader(ANN, {"prefix": "comments/"}).tags(), {"comments/10001,1": "comment"})

    def interleave_groups(self):
        """Neighbouring rows have other groups, and some have two. Returns the keys that Cy may read."""
        sharing = "CASE WHEN id % 5 = 0 THEN 'public' END"
        self.commit(series(1500, "issues", project_id="3 + id % 3", sharing=sharing, tag=repr(LONG)))
        self.commit(series(1500, "comments", issue_id="id", tag=repr(LONG)))
        return sorted(key for id in range(1, 1501) if id % 3 < 2 or id % 5 == 0 for key in [f"issues/{id}", f"comments/{id},{id}"])

    def test_pages_merge_groups_in_key_order(self):
        keys = self.interleave_groups()
        self.serve_rules(*TRACKER)
        cy = self.reader(CY)
        self.assertEqual(list(cy.tags()), keys)
        self.assertGreater(cy.stream.seen.count("state"), 5)
        first, last = "comments/3", "issues/12"
        self.assertEqual(list(self.reader(CY, {"from": first, "to": last}).tags()), [key for key in keys if first <= key < last])

    def test_select_rejects_a_table_without_a_rule(self):
        self.commit(issue(1))
        # Eve has no team, so the server watches none of her issues.
        tab = self.enterContext(Maps()).open(self.serve_rules(MEMBERS, BY_TEAM, "table notes").url, token(sub=EVE))
        for unknown in ["isues", "notes", {"table": "isues", "last": 5}]:
            with self.assertRaisesRegex(MapError, 'no rule grants the table "(isues|notes)"'):
                tab.call("select", ["clock", unknown])
        self.assertEqual(list(tab.call("select", ["clock", "issues", {"table": "ISSUES", "last": 5}])), ["clock/1"])

    def test_digests_keep_grouped_rows(self):
        keys = self.interleave_groups()
        maps, first = self.enterContext(Maps()), self.serve_rules(*TRACKER)
        tab = maps.open(first.url, token(sub=CY))
        whole = maps.traffic()
        first.kill()
        # Issue 1 leaves Cy's groups, issue 2 enters them, and many others move among them.
        moves = ["UPDATE issues SET project_id = 3 WHERE project_id = 4", update("issues", 1, project_id=5), update("issues", 2, sharing="public")]
        self.commit(*moves, update("comments", 700, tag="new"))
        tab.move(self.serve_rules(*TRACKER).url)
        tab.wait_for("comments/700,700", "new")
        self.assertLess(maps.traffic() - whole, whole * 0.2)
        cy = self.reader(CY)
        self.assertEqual(set(cy.tags()) ^ set(keys), {"issues/1", "comments/1,1", "issues/2", "comments/2,2"})
        self.assertEqual(tab.call("rows"), cy.rows)

    def test_a_bookmark_resumes_across_moves(self):
        self.commit(issue(1), comment(1))
        self.serve_rules(*TRACKER)
        readers = {sub: self.reader(sub) for sub in [ANN, BOB, CY]}
        for reader in readers.values():
            reader.stream.close()
        self.commit(update("issues", 1, project_id=4))
        self.sync()
        self.commit(update("comments", 1, tag="new"))
        tick, edit = self.tick(), {"comments/1,1": "new"}
        resumed = [Reader(self.stream(token(sub=sub), after=old.stream.bookmark), old.rows) for sub, old in readers.items()]
        self.assertEqual([reader.until_tick(tick) for reader in resumed], [[GONE], [ROWS, edit], [edit]])


class OperatorTest(tracker.Sqlite):
    def setUp(self):
        super().setUp()
        self.commit("DELETE FROM members WHERE id > 1", issue(1, sharing="public"), comment(1), comment(2, 99))
        self.serve_rules(*TRACKER)

    def test_only_the_operator_reads_metrics_and_page(self):
        with httpx.Client(base_url=self.server.url, timeout=LIMIT) as client:
            self.reader(ANN)
            metrics = client.get("/metrics", headers=bearer("operator")).text
            self.assertIn("\nkvwatch_source_live 1\n", metrics)
            self.assertIn("\nkvwatch_http_streams 1\n", metrics)
            self.assertEqual(client.get("/readyz").text.strip(), "live")
            for path in ["/metrics", "/events"]:
                with client.stream("GET", path, headers=bearer(token(sub=ANN))) as response:
                    self.assertIn(response.status_code, [401, 403])

    def test_the_page_shows_each_row_once(self):
        def keys():
            return browser().execute_script("return [...document.querySelectorAll('#rows .row:not([hidden])')].map((row) => row.firstChild.textContent)")

        self.addCleanup(browser().get_log, "browser")
        self.addCleanup(browser().get, "about:blank")
        browser().get(self.server.url.replace("//", "//ann:operator@"))
        expected = ["clock/1", "comments/1,1", "comments/99,2", "issues/1", "members/7,1"]
        eventually(lambda: sorted(keys()) == expected, keys)
        self.commit(update("issues", 1, project_id=4, sharing="private"), issue(99, sharing="public"))
        eventually(lambda: sorted(keys()) == sorted([*expected, "issues/99"]), keys)
