"""What following costs a PostgreSQL server and the command, in queries, bytes and messages."""

import pathlib
import re
import sys
import threading
import time
import unittest

import psycopg
import teams
from cluster import Cluster
from link import Link
from processes import CommandTest, eventually
from teams import token

RULES = "--grant members.user_id=token.sub --grant tasks.project_id=members.project_id"
JOIN = "INSERT INTO members(id, user_id, project_id) VALUES(1, 7, 3)"
# A part of the fingerprint's query.
FINGERPRINT = "rngmultitypid"
# A part of the query that describes the columns.
DESCRIPTION = b"enumsortorder"
# A part of the first message of each connection.
LOGIN = b"user\0postgres\0"


def memory(program, field):
    return int(pathlib.Path(f"/proc/{program.process.pid}/status").read_text().split(field)[1].split()[0])


class LinkTest(teams.PostgresTeams):
    def link(self):
        """Leads the command's connections through a link."""
        link = Link(f"127.0.0.1:{self.cluster.port}")
        self.addCleanup(link.stop)
        self.source = f"postgres://postgres@{link.address}/postgres"
        return link


class CostTest(LinkTest):
    def member(self):
        self.serve_with(RULES)
        stream = self.stream(token(sub="7"))
        stream.until("ready")
        return stream

    def test_commits_send_no_catalog_query(self):
        self.commit(JOIN)
        link = self.link()
        stream = self.member()
        link.requests.clear()
        for nth in range(20):
            self.commit(f"INSERT INTO tasks VALUES({nth}, 3)")
            stream.until("changes")
        # On a slow machine, the two checks that read indexes and foreign keys come in between.
        self.assertLessEqual(b"".join(link.requests).count(FINGERPRINT.encode()), 3)

    def test_hidden_removal_leaks_nothing_under_load(self):
        self.commit(JOIN)
        stream = self.member()
        for nth in range(50):
            self.commit(f"INSERT INTO tasks VALUES({nth}, 3)")
        self.commit("ALTER TABLE members ALTER user_id TYPE integer USING 8")
        self.commit("INSERT INTO tasks VALUES(99, 3)")
        self.assertNotIn("tasks/3,99", stream.until("end"))

    def test_large_migration_ends_a_grant_first(self):
        self.commit(JOIN, "INSERT INTO tasks SELECT id, id FROM generate_series(1, 11000) id")
        stream = self.member()
        self.commit("DELETE FROM members", "ALTER TABLE tasks ADD added integer")
        stream.until("end")
        self.assertNotIn("added", stream.text)
        self.assertEqual(self.state(token(sub="7")), [])

    def test_polling_fetches_only_what_has_changed(self):
        self.commit(
            "CREATE TABLE large(id integer PRIMARY KEY, v text)",
            "INSERT INTO large SELECT id, repeat('x', 200) FROM generate_series(1, 10000) id",
        )
        link = self.link()
        tail = self.tail(self.source, "--table=large", "--table=clock")
        for statement, event in [
            ("INSERT INTO clock VALUES(1)", ("put", "clock/1")),
            ("UPDATE large SET v = 'y' WHERE id = 5", ("put", "large/5")),
            ("GRANT SELECT ON large TO pg_monitor; DELETE FROM large WHERE id = 6", ("delete", "large/6")),
        ]:
            before = link.received
            self.commit(statement)
            self.assertEqual(tail.json("type", "key"), event)
            self.assertLess(link.received - before, 100_000)

    def test_small_tables_leave_memory_for_large_ones(self):
        self.commit("INSERT INTO tasks SELECT id, 1, repeat('x', 1000) FROM generate_series(1, 8000) id")
        tables = [f"--table={name}" for name in teams.TABLES]
        self.assertIn("tasks/8000", self.kvwatch("tail", f"{self.source}?options=-ctemp_file_limit%3D0", "--once", *tables))

    def test_harmless_migrations_read_no_table(self):
        link = self.link()
        tail = self.tail(self.source, "--table=tasks")
        link.requests.clear()
        for nth, statement in enumerate([
            "GRANT SELECT, UPDATE (tag) ON tasks TO pg_monitor",
            "ALTER TABLE tasks ALTER tag SET DEFAULT 'new'",
            "ALTER TABLE tasks ADD CHECK (id >= 0)",
            "ALTER TABLE tasks ADD FOREIGN KEY (project_id) REFERENCES projects",
            "ALTER TABLE tasks ALTER tag SET NOT NULL, ADD UNIQUE (id, tag), SET (fillfactor = 90)",
        ]):
            self.commit(statement, f"INSERT INTO tasks VALUES({nth}, NULL, 'x')")
            self.assertEqual(tail.json("type", "key"), ("put", f"tasks/{nth}"), statement)
        self.assertNotIn(b"FETCH", b"".join(link.requests))

    def test_large_migration_reaches_clients_without_a_state(self):
        self.commit(JOIN, "INSERT INTO tasks SELECT id, id FROM generate_series(1, 11000) id")
        self.serve_with(RULES)
        stream = self.stream(token(sub="7"), state="false")
        self.commit("ALTER TABLE tasks ADD added integer", "UPDATE tasks SET tag = 'updated' WHERE id = 3")
        while "updated" not in stream.text:
            name, data = stream.next()
            self.assertTrue(name != "end" and data.get("heals", True), stream.text)

    def test_one_check_covers_a_backlog(self):
        self.commit(JOIN, "INSERT INTO tasks VALUES(1, 3), (2, 4)")
        link = self.link()
        stream = self.member()
        link.flowing.clear()
        for nth in range(40):
            self.commit(f"UPDATE tasks SET tag = repeat('x', {2**20 + nth}) WHERE id = 2")
        self.commit("UPDATE tasks SET tag = 'last' WHERE id = 1")
        link.requests.clear()
        start = time.monotonic()
        link.flowing.set()
        stream.until("changes")
        checks = sum(request.startswith(b"B") for request in link.requests)
        # One check per second proves the age.
        self.assertLessEqual(checks, 3 + time.monotonic() - start)

    def test_polls_repeat_their_utility_statements(self):
        """PostgreSQL 15 normalizes no constant in them."""
        self.commit("CREATE TABLE polled(id integer PRIMARY KEY)", "INSERT INTO polled VALUES(0)")
        link = self.link()
        texts = []
        for nth in [1, 2]:
            tail = self.tail(self.source, "--table=polled", "--table=clock")
            self.commit(f"INSERT INTO polled SELECT generate_series({nth * 100}, {nth * 110})")
            tail.json("key")
            tail.terminate()
            texts.append(set(re.findall(rb"(?:DECLARE|SET LOCAL|FETCH)[^;\0]*;", b"".join(link.requests))))
        self.assertEqual(*texts)

    def partitioned(self):
        self.commit("CREATE TABLE days(id integer PRIMARY KEY) PARTITION BY LIST (id)", "CREATE TABLE d1 PARTITION OF days FOR VALUES IN (1)")
        self.install("days")
        link = self.link()
        tail = self.tail(self.source, "--table=days", "--table=tasks")
        link.requests.clear()
        return link, tail

    def test_empty_partition_causes_no_read(self):
        link, tail = self.partitioned()
        self.commit("CREATE TABLE d2 PARTITION OF days FOR VALUES IN (2)", "INSERT INTO days VALUES(1)")
        self.assertEqual(tail.json("type", "key"), ("put", "days/1"))
        self.commit("INSERT INTO days VALUES(2)")
        self.assertEqual(tail.json("type", "key"), ("put", "days/2"))
        # Some of these land while the follower describes the ones before them.
        job = "CREATE TABLE d{0} PARTITION OF days FOR VALUES IN ({0}); INSERT INTO tasks VALUES({0}); COMMIT; BEGIN; SELECT pg_sleep(0.04)"
        self.commit(*map(job.format, range(3, 40)))
        self.assertEqual({tail.json("type") for _ in range(3, 40)}, {("put",)})
        self.assertNotIn(b"FETCH", b"".join(link.requests))

    def test_migration_reads_only_its_table(self):
        link, tail = self.partitioned()
        for nth, (statement, events) in enumerate([
            ("CREATE TABLE d2(LIKE days); INSERT INTO d2 VALUES(2); ALTER TABLE days ATTACH PARTITION d2 FOR VALUES IN (2)", ["put"]),
            ("ALTER TABLE days ADD added integer", ["put"]),
            ("CREATE TABLE d3 PARTITION OF days FOR VALUES IN (3); INSERT INTO days VALUES(3); TRUNCATE d3", []),
            ("TRUNCATE days", ["delete"]),
        ]):
            self.commit(statement)
            self.assertEqual(tail.json("type"), ("reset",))
            self.commit(f"INSERT INTO tasks VALUES({nth})")
            wanted = [*[(event, "days/2") for event in events], ("put", f"tasks/{nth}")]
            self.assertEqual([tail.json("type", "key") for _ in wanted], wanted)
        self.assertNotRegex(b"".join(link.requests), b"START_REPLICATION|DECLARE[^;]*tasks")

    def test_half_detached_partition_is_not_followed(self):
        self.commit("CREATE TABLE days(id integer PRIMARY KEY) PARTITION BY HASH (id)",
                    "CREATE TABLE d1 PARTITION OF days FOR VALUES WITH (MODULUS 1, REMAINDER 0)")
        self.install("days")
        tail = self.tail(self.source, "--table=days", "--table=tasks")
        self.commit("INSERT INTO days VALUES(1)")
        self.assertEqual(tail.json("type", "key"), ("put", "days/1"))
        with psycopg.connect(self.source) as reader, psycopg.connect(self.source, autocommit=True) as migration:
            reader.execute("TABLE days")
            # The second step waits for the reader.
            migration.execute("SET lock_timeout = '1s'")
            with self.assertRaises(psycopg.errors.LockNotAvailable):
                migration.execute("ALTER TABLE days DETACH PARTITION d1 CONCURRENTLY")
        self.assertEqual([tail.json("type", "key") for _ in range(2)], [("reset", None), ("delete", "days/1")])
        self.commit("INSERT INTO d1 VALUES(2)", "INSERT INTO tasks VALUES(1)")
        self.assertEqual(tail.json("type", "key"), ("put", "tasks/1"))

    def test_second_unique_index_gets_a_warning(self):
        self.commit("CREATE TABLE pairs(a int NOT NULL, b int NOT NULL UNIQUE)")
        tail = self.tail(self.source, "--table=pairs")
        self.assertNotIn("several", "".join(tail.messages))
        self.commit("CREATE UNIQUE INDEX ON pairs(a)", "INSERT INTO pairs VALUES(1, 2)")
        self.assertEqual(tail.json("key"), ("pairs/2",))
        tail.says(r'several unique indexes.*ADD PRIMARY KEY \("b"\)')
        once = ["tail", self.source, "--table=pairs", "--once"]
        for text in ["several unique", "pairs/1"]:
            self.assertIn(text, self.kvwatch(*once))
        pinned = self.kvwatch(*once, "--columns=pairs=B")
        self.assertEqual(("pairs/2" in pinned, "several" in pinned), (True, False))

    def test_generated_column_gets_its_reason(self):
        self.commit("ALTER TABLE tasks ADD twice integer GENERATED ALWAYS AS (2 * id) STORED")
        for flag in ["--columns=tasks=twice", "--where=tasks.twice=2", "--where=twice=2", "--key=tasks=twice"]:
            self.assertIn("is generated", self.kvwatch("tail", self.source, "--table=tasks", flag, status=1))

    @unittest.skipUnless(sys.platform == "linux", "reads the memory from /proc")
    def test_new_column_takes_bounded_memory(self):
        # The program's own memory would flatter the ratio.
        self.member()
        empty = memory(self.server, "VmRSS:")
        self.server.terminate()
        self.commit(JOIN, "INSERT INTO tasks SELECT id, id, md5(id::text) FROM generate_series(1, 100000) id")
        stream = self.member()
        before = memory(self.server, "VmRSS:")
        self.commit("ALTER TABLE tasks ADD added integer DEFAULT 1")
        while "added" not in stream.text:
            self.assertNotEqual(stream.next()[0], "end")
        self.assertLess((memory(self.server, "VmHWM:") - empty) / (before - empty), 5)

    def test_unique_index_stands_in_for_a_key(self):
        self.commit("CREATE TABLE pairs(a int NOT NULL, b int NOT NULL)", "CREATE UNIQUE INDEX ab ON pairs(a, b)")

        def follow():
            tail = self.tail(self.source, "--table=pairs")
            self.commit("INSERT INTO pairs VALUES(1, 2)")
            self.assertEqual(tail.json("type", "key"), ("put", "pairs/1,2"))
            self.commit("DELETE FROM pairs")
            self.assertEqual(tail.json("type", "key"), ("delete", "pairs/1,2"))
            tail.terminate()
            return "".join(tail.messages)

        script = self.kvwatch("install", self.source, "--table=pairs", "--sql")
        self.assertRaisesRegex(RuntimeError, "replica identity FULL", self.cluster.sql, script)
        refusal = self.kvwatch("install", self.source, "--table=pairs", status=1)
        self.assertIn("polling", follow())
        self.commit(refusal.split("`")[1], script)
        self.assertNotIn("polling", follow())
        # Prisma 6 migrates its join tables like this.
        self.commit("ALTER TABLE pairs ADD PRIMARY KEY (a, b)", "DROP INDEX ab")
        self.assertNotIn("polling", follow())

    def test_omitted_unique_column_names_no_row(self):
        self.commit("CREATE TABLE logins(secret text NOT NULL UNIQUE, name text)")
        self.assertIn('column "secret"', self.kvwatch("tail", self.source, "--table=logins", "--columns=logins=name", status=1))


class ReloadTest(LinkTest):
    def fill(self, table, rows):
        """Each row has 1 kB."""
        return f"INSERT INTO {table} SELECT id, repeat('x', 1000) FROM generate_series(1, {rows}) id"

    def follow(self, is_installed=True, **rows):
        for table, count in rows.items():
            self.commit(f"CREATE TABLE {table}(id integer PRIMARY KEY, v text)", self.fill(table, count))
            if is_installed:
                self.install(table)
        link = self.link()
        tail = self.tail(self.source, "--table=clock", *(f"--table={table}" for table in rows))
        link.requests.clear()
        link.received = 0
        return link, tail

    def backlog(self, link, tail, *transactions):
        """Commits faster than the link, and then to another table. Returns the rows that arrive, by key."""
        link.flowing.clear()
        for transaction in [*transactions, "INSERT INTO clock VALUES(1)"]:
            self.commit(transaction)
        link.rate = 4e6
        link.flowing.set()
        rows = {}
        for nth in [1, 2]:
            while f"clock/{nth}" not in rows:
                rows.update([tail.json("key", "row")])
            # This one follows the whole difference.
            self.commit(f"INSERT INTO clock VALUES({nth + 1})")
        return rows

    def backfill(self, passes):
        updates = [f"UPDATE large SET n = {nth // 10 + 1} WHERE id % 10 = {nth % 10}" for nth in range(10 * passes)]
        return ["ALTER TABLE large ADD n integer", *updates]

    def at_second_slot(self, link, action):
        """Holds the backlog until the follower has a second WAL sender, and then runs the action."""
        link.before_request = {LOGIN: link.stream_flowing.clear, b"IDENTIFY_SYSTEM": lambda: (link.stream_flowing.set(), action())}

    def test_large_backfill_is_skipped(self):
        link, tail = self.follow(large=4000)
        # The follower needs three queues of the backlog to decide. Each has at most 1.5 MB, with its last transaction.
        link.stream_quota = 6e6
        rows = self.backlog(link, tail, *self.backfill(8))
        self.assertEqual({rows[f"large/{nth}"]["n"] for nth in range(1, 4001)}, {8})
        # The quota, and two reads of 4 MB. The backlog has 33 MB.
        self.assertLess(link.received, 16e6)
        # The old session would keep the plans of the old slot's check.
        self.assertEqual(b"".join(link.requests).count(LOGIN), 2)
        eventually(lambda: len(link.open) == 4)

    def test_short_backfill_keeps_its_slot(self):
        link, tail = self.follow(large=10000)
        self.assertEqual(self.backlog(link, tail, *self.backfill(1)[:4])["large/1"]["n"], 1)
        self.assertNotIn(b"IDENTIFY_SYSTEM", b"".join(link.requests))

    def test_backfill_spares_a_larger_table(self):
        link, tail = self.follow(large=1000, larger=8000)
        self.assertEqual(self.backlog(link, tail, *self.backfill(4))["large/1"]["n"], 4)
        self.assertNotRegex(b"".join(link.requests), b"START_REPLICATION|DECLARE[^;]*larger")

    def test_backfill_waits_for_no_open_writer(self):
        link, tail = self.follow(large=1000)
        with psycopg.connect(self.cluster.url()) as writer:
            writer.execute("INSERT INTO tasks VALUES(1)")
            self.assertEqual(self.backlog(link, tail, *self.backfill(6))["large/1"]["n"], 6)
        self.assertNotIn(b"IDENTIFY_SYSTEM", b"".join(link.requests))

    def test_backfill_waits_for_no_later_writer(self):
        link, tail = self.follow(large=1000)
        with psycopg.connect(self.cluster.url()) as writer:
            self.at_second_slot(link, lambda: writer.execute("INSERT INTO tasks VALUES(1)"))
            self.assertEqual(self.backlog(link, tail, *self.backfill(12))["large/1"]["n"], 12)
            eventually(lambda: writer.execute("SELECT count(*) FROM pg_replication_slots").fetchone() == (1,))
        self.assertIn(b"IDENTIFY_SYSTEM", b"".join(link.requests))
        self.assertNotIn("polling", "".join(tail.messages))

    def test_backfill_waits_for_no_second_sender(self):
        link, tail = self.follow(large=1000)
        answering = threading.Event()
        self.addCleanup(answering.set)
        self.at_second_slot(link, answering.wait)
        self.assertEqual(self.backlog(link, tail, *self.backfill(12))["large/1"]["n"], 12)
        self.assertEqual(b"".join(link.requests).count(b"IDENTIFY_SYSTEM"), 1)

    def test_backfill_leaves_the_last_two_slots(self):
        link, tail = self.follow(large=1000)
        other = self.enterContext(psycopg.connect(self.cluster.url(), autocommit=True))
        take_slots = (
            "SELECT pg_create_physical_replication_slot('s' || nth, temporary => true) "
            "FROM generate_series(4, current_setting('max_replication_slots')::int) nth"
        )
        self.at_second_slot(link, lambda: other.execute(take_slots))
        self.assertEqual(self.backlog(link, tail, *self.backfill(12))["large/1"]["n"], 12)
        self.assertNotIn(b"pg_create_logical", b"".join(link.requests))

    def test_slow_refill_reads_no_other_table(self):
        link, tail = self.follow(large=1)
        self.assertIn("large/8000", self.backlog(link, tail, f"TRUNCATE large; {self.fill('large', 8000)}"))
        self.assertNotRegex(b"".join(link.requests), b"START_REPLICATION|DECLARE[^;]*\"clock")

    def test_refill_in_batches_reads_no_other_table(self):
        link, tail = self.follow(large=1)
        batches = [f"{self.fill('large', 4000)} WHERE id % 8 = {nth}" for nth in range(8)]
        self.assertIn("large/4000", self.backlog(link, tail, "TRUNCATE large", *batches))
        self.assertNotIn(b"START_REPLICATION", b"".join(link.requests))

    def test_read_waits_for_no_late_stream(self):
        link, tail = self.follow(small=1, other=1)
        link.stream_flowing.clear()
        self.commit("ALTER TABLE small ADD n integer", "UPDATE other SET v = 'a'")
        eventually(lambda: b"FETCH" in b"".join(link.requests))
        link.stream_flowing.set()
        self.assertEqual([tail.json("type", "row") for _ in range(2)], [("reset", None), ("put", {"id": 1, "v": "a"})])
        self.assertEqual(tail.json("key"), ("small/1",))
        self.assertNotIn(b"START_REPLICATION", b"".join(link.requests))

    def test_repeated_refills_are_skipped(self):
        link, tail = self.follow(large=2000)
        # Each queue has one transaction of 2 MB, and a refill counts only when the next one truncates it.
        link.stream_quota = 12e6
        self.backlog(link, tail, *[f"TRUNCATE large; {self.fill('large', 2000)}"] * 20)
        self.assertLess(link.received, 20e6)

    def test_refill_of_all_tables_comes_once(self):
        link, tail = self.follow(large=30000)
        self.commit("TRUNCATE large, clock", self.fill("large", 30001))
        self.assertEqual([tail.json("type", "key") for _ in range(2)], [("reset", None), ("put", "large/30001")])
        self.assertLess(link.received, 45e6)

    @unittest.skipUnless(sys.platform == "linux", "reads the memory from /proc")
    def test_refill_keeps_no_second_copy(self):
        _, tail = self.follow(large=40000)
        before = memory(tail, "VmHWM:")
        self.commit("TRUNCATE large", self.fill("large", 40001))
        self.assertEqual([tail.json("type", "key") for _ in range(2)], [("reset", None), ("put", "large/40001")])
        self.assertLess(memory(tail, "VmHWM:") - before, 20_000)

    def test_migration_describes_the_tables_once(self):
        link, tail = self.follow(small=1)
        self.commit("ALTER TABLE small ADD n integer")
        self.assertEqual([tail.json("type") for _ in range(2)], [("reset",), ("put",)])
        self.assertEqual(b"".join(link.requests).count(DESCRIPTION), 1)

    def test_polling_fetches_only_the_migrated_table(self):
        link, tail = self.follow(is_installed=False, small=1, large=2000)
        for statement, lines in [
            ("TRUNCATE small; INSERT INTO small VALUES(1, '2')", [("small/1", {"id": 1, "v": "2"})]),
            ("ALTER TABLE small RENAME v TO w", [("small/1", {"id": 1, "w": "2"})]),
            ("ALTER TABLE small ALTER w TYPE integer USING 2", [("small/1", {"id": 1, "w": 2})]),
            ("ALTER TABLE small DROP CONSTRAINT small_pkey, ADD PRIMARY KEY(w)", [("small/1", None), ("small/2", {"id": 1, "w": 2})]),
            ("DROP TABLE small; CREATE TABLE small(id integer PRIMARY KEY)", [("small/2", None)]),
        ]:
            self.commit(statement)
            self.assertEqual([tail.json("key", "row") for _ in lines], lines)
        self.assertLess(link.received, 1e6)


class EnumTest(LinkTest):
    def follow(self, kind):
        self.commit(
            "CREATE TYPE mood AS ENUM('ok'); CREATE DOMAIN temper AS mood; CREATE TYPE pair AS (m mood)",
            f"CREATE TABLE moods(id integer PRIMARY KEY, v {kind})",
        )
        self.install("moods")
        link = self.link()
        tail = self.tail(self.source, "--table=moods", "--table=clock")
        link.requests.clear()
        return link, tail

    def check_new_labels(self, kind, form):
        link, tail = self.follow(kind)
        for nth, label in enumerate(["a b", "unused"]):
            self.commit(f"ALTER TYPE mood ADD VALUE '{label}' BEFORE 'ok'")
            self.commit(f"INSERT INTO moods VALUES({nth}, '{form % 'a b'}')")
            self.assertEqual(tail.json("type", "row"), ("put", {"id": nth, "v": form % "a b"}))
        self.assertNotIn(b"FETCH", b"".join(link.requests))
        self.commit("ALTER TYPE mood RENAME VALUE 'a b' TO 'c d'")
        self.assertEqual([tail.json("type", "row") for _ in range(2)], [("reset", None), ("put", {"id": 0, "v": form % "c d"})])

    def test_only_a_renamed_label_causes_a_reset(self):
        self.check_new_labels("mood", "%s")

    def test_arrays_of_domains_take_new_labels(self):
        self.check_new_labels("temper[]", '{ok,NULL,"%s"}')

    def check_unseen_rename(self, kind, form, *later):
        link, tail = self.follow(kind)
        link.flowing.clear()
        add = "ALTER TYPE mood ADD VALUE 'a'"
        for statement in [add, f"INSERT INTO moods VALUES(1, '{form % 'a'}')", "ALTER TYPE mood RENAME VALUE 'a' TO 'b'", *later]:
            self.commit(statement)
        link.flowing.set()
        while tail.json("row") != ({"id": 1, "v": form % "b"},):
            pass
        # The old WAL sender may have cached the old label.
        eventually(lambda: b"START_REPLICATION" in b"".join(link.requests))

    def test_label_renamed_between_checks_is_corrected(self):
        self.check_unseen_rename("mood[]", "{%s}")

    def test_reused_label_is_corrected(self):
        self.check_unseen_rename("mood", "%s", "ALTER TYPE mood ADD VALUE 'a'")

    def test_labels_need_not_be_utf8(self):
        self.cluster.sql("CREATE DATABASE raw ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0")
        url = self.source.rpartition("/")[0] + "/raw"
        raw = self.enterContext(psycopg.connect(url, autocommit=True))
        raw.execute(r"CREATE TYPE e AS ENUM(E'\xe4', E'\xed'); CREATE TABLE t(id int PRIMARY KEY, v e); INSERT INTO t VALUES(1, E'\xe4')")
        self.kvwatch("install", url, "--table=t")
        tail = self.tail(url, "--table=t")
        raw.execute(r"INSERT INTO t VALUES(2, E'\xed')")
        self.assertEqual(tail.json("key"), ("t/2",))
        raw.execute(r"ALTER TYPE e RENAME VALUE E'\xe4' TO 'yes'")
        self.assertEqual([tail.json("row") for _ in range(2)], [(None,), ({"id": 1, "v": "yes"},)])

    def test_second_new_label_causes_one_reset(self):
        _, tail = self.follow("mood")
        self.commit("ALTER TYPE mood ADD VALUE 'a'", "ALTER TYPE mood ADD VALUE 'b'")
        self.commit("INSERT INTO moods VALUES(1, 'a')")
        self.assertEqual([tail.json("row") for _ in range(2)], [(None,), ({"id": 1, "v": "a"},)])
        self.commit("INSERT INTO moods VALUES(2, 'b')")
        self.assertEqual(tail.json("row"), ({"id": 2, "v": "b"},))

    def test_label_within_a_composite_is_corrected(self):
        self.check_unseen_rename("pair", "(%s)")


class SendersTest(CommandTest):
    def test_warns_before_the_last_two_senders(self):
        cluster = self.enterContext(Cluster("wal_level = logical", "max_wal_senders = 3"))
        cluster.sql("CREATE TABLE t(id int PRIMARY KEY)")
        self.kvwatch("install", cluster.url(), "--table=t")
        first, *_, last = ["".join(self.tail(cluster.url(), "--table=t").messages) for _ in range(4)]
        self.assertRegex(first, "running out of WAL senders.*pg_basebackup")
        self.assertRegex(last, "polling.*raise .*max_wal_senders, and restart")
