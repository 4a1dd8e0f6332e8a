"""A renamed schema, which PostgreSQL 15.18 does not announce to a running stream."""

import itertools

from cluster import RECENT
from processes import eventually
from slots import SlotTest, summary

RENAME = "ALTER SCHEMA a RENAME TO z"


class SchemaTest(SlotTest):
    def setUp(self):
        super().setUp()
        # An automatic `ANALYZE` would make the server describe the table again.
        self.execute("CREATE SCHEMA a; CREATE TABLE a.t(id int PRIMARY KEY) WITH (autovacuum_enabled = false)")

    def read_until(self, tail, last):
        lines = []
        while not lines or not lines[-1].endswith(last):
            kind, key = tail.json("type", "key")
            lines.append(f"{kind} {key or ''}".strip())
        return lines

    def test_running_consumer_follows_the_load(self):
        self.order_load("a.t")
        tail = self.tail(self.url, "--slot=mail")
        self.execute("INSERT INTO a.t VALUES(1)")
        while (line := self.read_until(tail, "t/1"))[-1] != "put a.t/1":
            self.assertEqual(line[-1], "state a.t/1")
        self.execute(RENAME)
        self.order_load()
        self.read_until(tail, "state z.t/1")
        self.execute("INSERT INTO z.t VALUES(2)")
        self.assertEqual(self.read_until(tail, "t/2")[-1], "put z.t/2")

    def test_backlog_follows_the_load(self):
        self.order_load("a.t")
        self.drain()
        self.execute("INSERT INTO a.t VALUES(1)")
        self.execute(RENAME)
        self.order_load()
        self.execute("INSERT INTO z.t VALUES(2)")
        self.execute("TRUNCATE z.t")
        self.assertEqual(summary(self.drain()), ["put a.t/1", "reset", "ready", "put z.t/2", "truncate z.t"])

    def test_new_key_elsewhere_keeps_the_new_name(self):
        self.order_load("a.t", "events")
        self.drain()
        self.execute("INSERT INTO a.t VALUES(1)")
        self.execute(RENAME)
        self.order_load()
        self.execute("INSERT INTO z.t VALUES(2)")
        self.execute("ALTER TABLE events DROP CONSTRAINT events_pkey, ADD PRIMARY KEY(body)")
        self.assertEqual([line for line in summary(self.drain(status=1)) if line.startswith("put")], ["put a.t/1", "put z.t/2"])

    def test_plain_slot_gets_the_new_name(self):
        self.install("a.t")
        tail = self.tail(self.url, "--slot=mail")
        self.execute("INSERT INTO a.t VALUES(0)")
        self.assertEqual(self.read_until(tail, "t/0")[-1], "put a.t/0")
        self.execute(RENAME)
        keys = itertools.count(1)

        def has_new_name():
            self.execute(f"INSERT INTO z.t VALUES({next(keys)})")
            return tail.json("key")[0].startswith("z.t/")

        eventually(has_new_name)

    def test_moved_table_keeps_the_names_of_its_commits(self):
        self.install("a.t")
        self.execute("INSERT INTO a.t VALUES(1)")
        self.execute("CREATE SCHEMA b; ALTER TABLE a.t SET SCHEMA b; INSERT INTO b.t VALUES(2)")
        tail = self.tail(self.url, "--slot=mail")
        self.execute("INSERT INTO b.t VALUES(3)")
        self.assertEqual(self.read_until(tail, "t/3")[-3:], ["put a.t/1", "put b.t/2", "put b.t/3"])
        self.execute("ALTER TABLE b.t SET SCHEMA a; INSERT INTO a.t VALUES(4)")
        self.assertEqual(self.read_until(tail, "t/4"), ["put a.t/4"])

    def test_follower_keeps_to_its_name(self):
        self.execute("CREATE SCHEMA b; CREATE TABLE b.t(id int PRIMARY KEY); INSERT INTO b.t VALUES(7)")
        self.kvwatch("install", self.url, "--table=a.t", "--table=b.t")
        tail = self.tail(self.url, "--table=a.t", "--state")
        self.execute("INSERT INTO a.t VALUES(1)")
        self.read_until(tail, "a.t/1")
        self.execute(RENAME)
        tail.says("no table a.t")
        self.execute("INSERT INTO z.t VALUES(2); ALTER SCHEMA b RENAME TO a")
        self.assertNotIn("t/2", str(self.read_until(tail, "a.t/7")))


class RecentSchemaTest(SchemaTest):
    programs = RECENT
