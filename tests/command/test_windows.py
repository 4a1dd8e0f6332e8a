"""`last`: the newest rows of a prefix."""

import json
import re

import teams
from maps import MapError, Maps
from processes import eventually, free_port
from teams import token

MEMBERS = "--grant members.user_id=token.sub --grant tasks.project_id=members.project_id"
GROUPED = f"{MEMBERS} --key tasks= --public projects --public tasks.project_id=projects.id"


def window(last, table="tasks", **where):
    return json.dumps({"table": table, "where": where, "last": last})


def ids(keys):
    return sorted(int(key.partition("/")[2].rpartition(",")[2]) for key in keys)


class SqliteTest(teams.SqliteTeams):
    def add(self, first, last, project=1):
        self.commit(f"INSERT INTO tasks VALUES {','.join(f'({id}, {project}, NULL)' for id in range(first, last + 1))}")

    def join(self, project):
        self.commit(f"INSERT INTO members(id, user_id, project_id) VALUES({project}, 7, {project})")

    def open_map(self, **options):
        self.maps = self.enterContext(Maps())
        return self.maps.open(self.server.url, token(sub=7), **options)

    def synced(self, tab):
        tab.sync()
        return ids(tab.call("rows"))

    def test_new_rows_enter_and_none_is_refilled(self):
        self.add(-3, 11)
        self.serve_with("--table tasks")
        stream = self.stream("operator", rows=window(3, "Tasks"), prev="false")
        self.assertEqual(ids(stream.until("ready")), [9, 10, 11])
        self.commit("UPDATE tasks SET tag = 'older' WHERE id < 9")
        self.commit("DELETE FROM tasks WHERE id IN(2, 9)", "INSERT INTO tasks(id) VALUES(100)")
        self.assertEqual(ids(stream.until("changes")), [9, 100])
        self.assertNotIn('"prev"', stream.text)

    def test_reused_ids_enter_the_window(self):
        self.commit("INSERT INTO projects(id) VALUES(1)")
        self.join(1)
        for flags in ["--grant tasks", GROUPED]:
            self.commit("DELETE FROM tasks")
            self.add(1, 10)
            self.serve_with(flags)
            tab = self.open_map(table="tasks", last=3)
            self.commit("DELETE FROM tasks WHERE id > 4")
            self.assertEqual(self.synced(tab), [])
            self.add(5, 5)
            self.assertEqual(self.synced(tab), [3, 4, 5])
            self.commit("DELETE FROM tasks WHERE id <> 5", "INSERT INTO tasks VALUES(0, 1, NULL)")
            self.assertEqual(self.synced(tab), [0, 5])

    def test_full_window_ignores_older_rows(self):
        self.add(5, 10)
        self.serve_with("--key tasks=project_id")
        stream = self.stream("operator", rows=window(2))
        stream.until("ready")
        self.commit("DELETE FROM tasks WHERE id = 9", "INSERT INTO tasks VALUES(1, 1, NULL), (11, 1, NULL)")
        self.assertEqual(ids(stream.until("changes")), [9, 11])
        self.assertNotIn("reset", stream.text)

    def test_resumed_window_reloads_only_for_new_rows(self):
        self.add(1, 10)
        self.serve_with("--table tasks")
        query = {"rows": window(2), "prev": "false"}
        first = self.stream("operator", **query)
        first.until("ready")
        self.commit("DELETE FROM tasks WHERE id BETWEEN 5 AND 9")
        first.until("changes")
        query |= {"after": first.bookmark, "window": re.search(r'"window":"(.*?)"', first.text)[1]}
        self.commit("UPDATE tasks SET tag = 'edited'")
        first.until("changes")
        self.add(5, 5)
        first.until("reset")
        again = self.stream("operator", **query)
        self.assertEqual(again.until("changes"), ["tasks/10"])
        self.assertEqual(again.next(), ("reset", {"reason": "new_window"}))
        self.assertEqual(ids(again.until("ready")), [5, 10])

    def test_grouped_window_counts_its_rows(self):
        self.add(5, 10)
        self.join(1)
        self.serve_with(GROUPED)
        stream = self.stream(token(sub=7), rows=window(2), key="tasks/10", prev="false")
        stream.until("ready")
        self.commit("UPDATE tasks SET tag = 'full'", "INSERT INTO tasks VALUES(1, 1, NULL)")
        self.assertEqual(ids(stream.until("changes")), [9, 10])
        self.commit("UPDATE tasks SET tag = 'short'", "DELETE FROM tasks WHERE id = 10")
        self.assertEqual(ids(stream.until("changes")), [9, 10])
        self.commit("UPDATE tasks SET tag = 'replaced'", "INSERT INTO tasks VALUES(2, 1, NULL)")
        self.assertEqual(stream.until("reset"), [])
        self.assertEqual(ids(stream.until("ready")), [8, 9])
        self.add(11, 11)
        self.assertEqual(stream.until("changes"), ["tasks/11"])

    def test_reload_repeats_no_later_transaction(self):
        self.add(1, 100)
        self.serve_with("--table tasks")
        first = self.stream("operator", rows=window(99))
        first.until("ready")
        position = {"after": first.bookmark, "window": re.search(r'"window":"(.*?)"', first.text)[1]}
        every = self.stream("operator")
        every.until("ready")
        self.add(0, 0)
        every.until("changes")
        # This transaction needs several parts.
        self.commit(f"UPDATE tasks SET tag = '{'x' * 2000}'")
        every.until("changes")
        again = self.stream("operator", rows=window(99), **position)
        again.until("ready")
        self.add(101, 101)
        self.assertEqual(again.until("changes"), ["tasks/101"])

    def test_separate_transactions_are_no_flood(self):
        self.serve_with("--table tasks")
        stream = self.stream("operator", rows=window(1))
        stream.until("ready")
        for first in range(0, 1200, 100):
            self.add(first, first + 99)
            self.assertEqual(ids(stream.until("changes")), list(range(first, first + 100)))

    def test_short_list_has_no_start(self):
        self.add(5, 6)
        self.serve_with("--table tasks")
        stream = self.stream("operator", rows=window(3))
        stream.until("ready")
        self.add(-1, -1)
        self.assertEqual(stream.until("changes"), ["tasks/-1"])

    def test_overlapping_selectors_form_a_union(self):
        self.add(1, 10)
        self.add(11, 12, project=2)
        self.serve_with("--key tasks=project_id")
        rows = [window(3), window(2, project_id=1), window(1, project_id=1)]
        stream = self.stream("operator", rows=rows, key="tasks/1,2")
        self.assertEqual(ids(stream.until("ready")), [2, 9, 10, 11, 12])
        self.commit("UPDATE tasks SET tag = 'all'")
        self.assertEqual(ids(stream.until("changes")), [2, 9, 10, 11, 12])

    def test_only_granted_rows_count(self):
        self.add(1, 2500)
        self.add(2501, 2501, project=2)
        self.add(2502, 2510, project=3)
        self.commit("INSERT INTO projects(id) VALUES(1)")
        self.join(1)
        self.join(2)
        self.serve_with(GROUPED)
        self.assertEqual(ids(self.state(token(sub=7), rows=window(3))), [2499, 2500, 2501])
        self.assertEqual(ids(self.state(None, rows=window(2400))), list(range(101, 2501)))

    def test_stranger_learns_no_start(self):
        self.add(1, 5)
        self.serve_with(MEMBERS)
        stream = self.stream(token(sub=8), rows=window(2, project_id=1))
        self.assertEqual(stream.until("ready"), [])
        # Eight bytes name the grant.
        self.assertRegex(stream.text, r'"window":"[\w-]{11}\."')

    def test_bookmark_needs_its_window(self):
        self.add(1, 5)
        self.serve_with("--table tasks")
        first = self.stream("operator", rows=window(2))
        first.until("ready")
        again = self.stream("operator", rows=window(2), after=first.bookmark)
        self.assertEqual(again.next(), ("reset", {"reason": "new_window"}))
        self.assertEqual(ids(again.until("ready")), [4, 5])

    def test_mistakes_name_their_remedy(self):
        self.serve_with("--key tasks=project_id")
        for query, remedy in [
            ({"rows": window(0)}, "from 1 to 10000"),
            ({"rows": window(10_001)}, "from 1 to 10000"),
            ({"rows": [window(1)] * 33}, "at most 32"),
            ({"rows": window(1), "state": "false"}, "state=true"),
            ({"rows": window(1), "window": ".."}, "last `ready`"),
            ({"rows": window(1), "window": "!."}, "last `ready`"),
        ]:
            stream = self.stream("operator", **query)
            self.assertEqual((stream.status, remedy in stream.text), (400, True), stream.text)
        claimed = self.stream(token(kvwatch={"rows": [json.loads(window(1, project_id=1))]}))
        self.assertEqual((claimed.status, "`last`" in claimed.text), (403, True))

    def test_restart_evicts_no_row(self):
        self.add(1, 10)
        self.join(1)
        port = free_port()
        self.server = self.serve(*self.flags(GROUPED), port=port)
        tab = self.open_map(table="tasks", last=2)
        self.add(11, 11)
        self.assertEqual((self.synced(tab), tab.report()["states"]), ([9, 10, 11], 1))
        for first, last, expected in [(12, 12, [9, 10, 11, 12]), (13, 1011, [1010, 1011])]:
            self.server.kill()
            self.add(first, last)
            self.server = self.serve(*self.flags(GROUPED), port=port)
            self.assertEqual(self.synced(tab), expected)

    def test_changed_grant_starts_the_window_anew(self):
        self.add(1, 200)
        self.serve_with(MEMBERS)
        tab = self.open_map(table="tasks", last=2)
        self.join(1)
        self.assertEqual(self.synced(tab), [199, 200])

    def test_opened_parent_floods_no_window(self):
        self.add(1, 20_000)
        self.serve_with(GROUPED)
        tab = self.open_map(table="tasks", last=2)
        self.commit("INSERT INTO projects(id) VALUES(1)")
        eventually(lambda: tab.report()["size"])
        self.add(20_001, 20_001)
        self.assertEqual(self.synced(tab), [19_999, 20_000, 20_001])
        self.assertLess(self.maps.traffic(), 200_000)

    def test_scrolling_loads_only_older_rows(self):
        self.add(1, 600)
        self.commit(f"UPDATE tasks SET tag = '{'x' * 1000}'")
        self.join(1)
        self.serve_with(MEMBERS)
        tab = self.open_map(table="tasks", where={"project_id": 1}, last=400)
        before = self.maps.traffic()
        self.assertEqual(ids(tab.call("select", {"table": "tasks", "last": 410})), list(range(191, 601)))
        self.assertLess(self.maps.traffic() - before, 150_000)
        with self.assertRaisesRegex(MapError, "from 1 to"):
            tab.call("select", {"table": "tasks", "last": 20_000})
        self.add(601, 601)
        eventually(lambda: tab.report()["size"] == 411)
        self.assertEqual(list(tab.call("select", ["members", {"table": "tasks", "last": 1}])), ["members/7,1", "tasks/1,601"])

    def test_times_order_the_rows(self):
        self.commit("CREATE TABLE posts(id integer PRIMARY KEY, at timestamptz)")
        for id, second in enumerate(["10", "09.55", "09.5", "09"]):
            self.commit(f"INSERT INTO posts VALUES({id}, '2026-01-01 00:00:{second}')")
        self.install("posts")
        self.serve_with("--key posts=at")
        for last in range(1, 5):
            self.assertEqual(ids(self.state("operator", rows=window(last, "posts"))), list(range(last)))

    def test_relay_refuses_a_window(self):
        self.server = self.serve(self.serve(self.source, "--table=tasks").url, "--table=tasks")
        self.assertIn("follows the database itself", self.stream(None, rows=window(1)).text)


class PostgresTest(SqliteTest, teams.PostgresTeams):
    def test_text_of_other_types_gives_no_order(self):
        self.commit("CREATE TYPE context AS ENUM('b', 'a')")
        for nth, kind in enumerate(["numeric", "context", "interval", "text[]"]):
            self.commit(f"CREATE TABLE t{nth}(id integer PRIMARY KEY, rank {kind})")
        self.serve_with(" ".join(f"--key t{nth}=rank" for nth in range(4)))
        for nth in range(4):
            self.assertIn("cannot order by", self.stream("operator", rows=window(1, f"t{nth}")).text)
        self.assertEqual(self.state("operator", rows=window(1, "t0", rank="1")), [])
