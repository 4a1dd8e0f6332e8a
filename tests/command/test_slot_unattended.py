"""`--slot` over months: its log, migrations, separate roles, and old values."""

import datetime
import json
import subprocess

import psycopg
from cluster import program
from link import Link
from processes import KVWATCH, eventually
from slots import HELD, LARGE, SlotTest, summary

RETAINED = "pg_current_wal_lsn() - restart_lsn"
MIB = 1 << 20


class LogTest(SlotTest):
    def setUp(self):
        super().setUp()
        self.configure("max_slot_wal_keep_size", "128MB")
        self.install()

    def write_segments(self, count):
        """Each has 16 MiB and one change."""
        for _ in range(count):
            self.execute("INSERT INTO events SELECT count(*) FROM events")
            self.execute("SELECT pg_switch_wal()")
            self.execute("CHECKPOINT")

    def test_nightly_catch_up_frees_the_log(self):
        for _ in range(3):
            self.write_segments(6)
            self.assertEqual(self.kvwatch("run", self.url, "--slot=mail", "--once", "--", "wc", "-l").split()[0], "6")
            eventually(lambda: not self.slot("active"))
            self.assertLess(self.slot(RETAINED), 20 * MIB)

    def test_freeing_the_log_confirms_nothing(self):
        self.write_segments(2)
        self.kvwatch("run", self.url, "--slot=mail", "--once", "--", "false", status=1)
        self.assertEqual(len(self.drain()), 2)

    def test_freeing_the_log_spoils_no_open_write(self):
        self.execute("CREATE TYPE pair AS (a integer, b integer); ALTER TABLE events ADD pair pair")
        with psycopg.connect(self.url) as writer:
            with psycopg.connect(self.url) as migration:
                migration.execute("SELECT pg_current_xact_id()")
                writer.execute("INSERT INTO events VALUES(1, 'a', (1, 2))")
                migration.execute("ALTER TYPE pair DROP ATTRIBUTE b")
            for _ in range(3):
                self.execute("CHECKPOINT")
                self.drain()
        self.execute("VACUUM pg_attribute")
        self.assertEqual(self.drain()[0]["row"]["pair"], "(1,2)")

    def test_remove_waits_while_the_log_is_freed(self):
        self.configure("log_statement", "all")
        url = f"{self.url}?application_name=kvwatch%20frees%20the%20log"
        options = ["-o", "proto_version=1", "-o", "publication_names=slot_mail_kvwatch"]
        stand_in = self.start(program("pg_recvlogical"), "-d", url, "--slot=mail", "--start", "--file=/dev/null", *options)
        eventually(lambda: self.slot("active"))
        remove = self.start(KVWATCH, "remove", self.url, "--slot=mail")
        eventually(lambda: remove.process.poll() or self.cluster.log().count("SELECT application_name") > 1)
        stand_in.kill()
        self.assertEqual((remove.wait(), self.cluster.slots()), (0, 0))

    def test_stuck_consumer_warns_at_half_the_limit(self):
        run = self.consume(HELD)
        self.addCleanup((self.directory / "go").touch)
        self.write_segments(5)
        run.says(f"retains over [56]0% of the {128 * MIB} bytes")

    def test_probe_fails_once_changes_are_missed(self):
        probe = ["status", self.url, "--slot=Mail"]
        self.assertRegex(self.kvwatch(*probe), rf"^slot mail: .* retains \d+ bytes of WAL, of {128 * MIB} allowed")
        self.assertIn("does not exist", self.kvwatch("status", self.url, "--slot=other", status=1))
        self.configure("max_slot_wal_keep_size", "1MB")
        eventually(lambda: self.write_segments(1) or self.slot("wal_status = 'lost'"))
        self.assertIn("missed changes", self.kvwatch(*probe, status=1))
        self.assertRegex(self.kvwatch("status", self.url), "^slot mail")


class MigrationTest(SlotTest):
    def setUp(self):
        super().setUp()
        self.execute("ALTER TABLE events ADD secret text")
        self.install()

    def test_renamed_column_stops_a_running_consumer(self):
        tail = self.tail(self.url, "--slot=mail", "--columns=body")
        tail.line()
        self.execute("ALTER TABLE events RENAME body TO text; INSERT INTO events VALUES(1, 'a', 'secret')")
        tail.says('"body" was dropped, renamed or revoked')
        tail.kill()
        self.assertEqual(self.drain("--columns=text")[0]["row"], {"id": 1, "text": "a"})

    def test_backlog_from_before_a_rename_has_values(self):
        self.execute("INSERT INTO events VALUES(1, 'a', 'secret'); ALTER TABLE events RENAME body TO text")
        self.assertIn("body", self.refusal("--columns=events=body"))
        self.assertEqual(self.answer("--columns=events=text")[0]["row"], {"id": 1, "body": "a"})

    def test_reused_name_shows_no_hidden_value(self):
        self.execute("CREATE TABLE users(id integer PRIMARY KEY, twice integer GENERATED ALWAYS AS (id) STORED, a text, secret text, z text)")
        self.kvwatch("remove", self.url, "--slot=mail")
        self.install("users")
        self.execute("INSERT INTO users VALUES(1, DEFAULT, 'shown', 'secret')")
        self.execute("ALTER TABLE users RENAME a TO b; ALTER TABLE users RENAME z TO y; ALTER TABLE users RENAME secret TO z")
        self.assertEqual(self.answer("--columns=b", hidden=["secret", "z"])[0]["row"], {"id": 1, "a": "shown"})

    def test_doubtful_rename_stops_before_its_change(self):
        self.execute("INSERT INTO events VALUES(1, 'a', 'b')")
        self.execute("ALTER TABLE events ADD later text; ALTER TABLE events RENAME secret TO text")
        self.assertIn("?secret", self.refusal("--columns=events=text"))
        self.assertEqual(self.drain()[0]["row"], {"id": 1, "body": "a", "secret": "b"})

    def test_name_that_moves_on_is_not_silent(self):
        self.execute("INSERT INTO events VALUES(1, 'a', 'b')")
        self.execute("ALTER TABLE events RENAME secret TO text; ALTER TABLE events RENAME body TO secret; ALTER TABLE events ADD later text")
        self.assertIn("?secret", self.refusal("--columns=text"))

    def test_install_accepts_an_edited_comment(self):
        for key, comment in enumerate(["ask Ada", json.dumps({**self.record(), "publication": 1})]):
            self.execute(f"INSERT INTO events VALUES({key}); COMMENT ON PUBLICATION slot_mail_kvwatch IS '{comment}'")
            self.assertIn("missed changes", self.refusal())
            self.assertRegex(self.install(status=1), "has lost any changes.*give --state and --columns again")
            self.assertEqual(summary(self.drain()), [f"put events/{key}"])

    def test_later_record_is_refused(self):
        self.execute("""COMMENT ON PUBLICATION slot_mail_kvwatch IS '{"version": 5}'""")
        for said in [self.refusal(), self.install(status=1)]:
            self.assertIn("later release", said)
        self.assertEqual(self.record(), {"version": 5})

    def test_another_identity_index_is_reported(self):
        self.execute("""ALTER TABLE events ALTER body SET NOT NULL; CREATE UNIQUE INDEX by_body ON events(body);
            ALTER TABLE events REPLICA IDENTITY USING INDEX by_body; INSERT INTO events VALUES(1, 'ada')""")
        self.assertEqual(summary(self.drain()), ["put events/ada"])
        self.assertIn("REPLICA IDENTITY DEFAULT", self.messages)


class TableTest(SlotTest):
    def test_table_without_a_key_needs_full_identities(self):
        self.execute("CREATE TABLE log(day integer, text text, secret text) PARTITION BY LIST(day); CREATE TABLE rest PARTITION OF log DEFAULT")
        for table in ["log", "rest"]:
            self.install("log", status=1)
            self.execute(f"ALTER TABLE {table} REPLICA IDENTITY FULL")
        self.assertIn("a new partition inherits no replica identity", self.install("log"))
        self.execute("INSERT INTO log VALUES(1, 'a', 'secret'); UPDATE log SET text = 'b'")
        self.assertEqual(summary(self.drain("--columns=log=Day,text")), ["put log/1,a", "delete log/1,a", "put log/1,b"])
        self.assertEqual(self.messages, "")
        self.assertIn("no primary key", self.kvwatch("tail", self.url, "--table=log", "--once", status=1))

    def test_partitions_share_their_round_trips(self):
        self.execute("CREATE TABLE parts(id integer PRIMARY KEY) PARTITION BY LIST(id)")
        self.execute("".join(f"CREATE TABLE p{nth} PARTITION OF parts FOR VALUES IN({nth});" for nth in range(200)))
        self.install("parts")
        for statement in ["INSERT INTO parts SELECT generate_series(0, 199)", "ANALYZE", "DELETE FROM parts"]:
            self.execute(statement)
        link = Link(f"127.0.0.1:{self.cluster.port}")
        self.addCleanup(link.stop)
        self.assertEqual(len(self.drain(url=f"postgres://postgres@{link.address}/postgres")), 400)
        # The check of each second adds a few.
        self.assertLess(len(link.requests), 200)


class RolesTest(SlotTest):
    def setUp(self):
        super().setUp()
        self.execute("""CREATE ROLE app LOGIN PASSWORD 'x'; GRANT CREATE ON DATABASE postgres TO app; ALTER TABLE events OWNER TO app;
            CREATE ROLE reader LOGIN REPLICATION PASSWORD 'x'; GRANT SELECT ON events TO reader; INSERT INTO events VALUES(1)""")
        self.reader = self.cluster.url("reader:x")

    def install_as(self, role, *flags, status=0):
        return self.kvwatch("install", self.cluster.url(f"{role}:x"), "--slot=mail", "--table=events", *flags, status=status)

    def test_each_role_does_its_half(self):
        self.assertIn("as the owner first", self.install_as("reader", status=1))
        self.assertIn("as a role that may replicate", self.install_as("app", status=1))
        self.assertEqual(self.cluster.slots(), 0)
        self.assertIn("as role app", self.install_as("reader", status=1))
        self.install_as("app")
        self.execute("DELETE FROM events")
        self.assertEqual(summary(self.drain(url=self.reader)), ["delete events/1"])

    def test_second_role_reports_a_vanished_slot(self):
        for role, status in [("app", 1), ("reader", 1), ("app", 0), ("reader", 0)]:
            self.install_as(role, status=status)
        self.execute("SELECT pg_drop_replication_slot('mail')")
        self.install_as("app", status=1)
        self.assertIn("was gone", self.install_as("reader", status=1))
        self.install_as("reader")

    def test_migration_creates_the_publication(self):
        sql = subprocess.check_output([KVWATCH, "install", self.url, "--slot=mail", "--table=events", "--sql"], text=True)
        self.execute(f"SET ROLE app; {sql}")
        self.assertIn("as role app", self.install_as("reader", status=1))
        self.execute(f"DELETE FROM events; SET ROLE app; {sql}")
        self.assertEqual(summary(self.drain(url=self.reader)), ["delete events/1"])

    def test_only_the_owner_orders_a_load(self):
        self.install_as("app", "--state", status=1)
        self.assertIn("as role app", self.install_as("reader", "--state", status=1))
        self.assertIn("app", self.refusal(url=self.reader))
        self.install_as("app", "--state")
        self.assertEqual(summary(self.drain(url=self.reader)), ["reset", "state events/1", "ready"])

    def test_vanished_slot_gets_a_new_load(self):
        for role, status in [("app", 1), ("reader", 1), ("app", 0)]:
            self.install_as(role, "--state", status=status)
        self.execute("SELECT pg_drop_replication_slot('mail')")
        for role, status in [("reader", 1), ("app", 1), ("reader", 1), ("app", 0)]:
            self.install_as(role, status=status)
        self.assertEqual(summary(self.drain(url=self.reader)), ["reset", "state events/1", "ready"])


class AuditTest(SlotTest):
    def old_rows(self, *flags, **options):
        return [line.get("prev", "missing") for line in self.drain("--prev", *flags, **options)]

    def test_old_rows_hide_what_new_ones_hide(self):
        self.execute("""ALTER TABLE events ADD secret text, REPLICA IDENTITY FULL;
            CREATE ROLE reader LOGIN REPLICATION PASSWORD 'x'; GRANT SELECT(id, body) ON events TO reader""")
        self.install()
        expected = [None, {"id": 1, "body": self.execute(f"SELECT {LARGE}")}, {"id": 1, "body": None}]
        for flags, url in [(["--columns=body"], self.url), ([], self.cluster.url("reader:x"))]:
            self.execute(f"INSERT INTO events VALUES(1, {LARGE}, 'secret'); UPDATE events SET body = NULL; DELETE FROM events")
            self.assertEqual(self.old_rows(*flags, url=url), expected)

    def test_key_is_never_an_old_row(self):
        self.execute("""CREATE TABLE parts(LIKE events INCLUDING ALL) PARTITION BY LIST(id); ALTER TABLE parts REPLICA IDENTITY FULL;
            CREATE TABLE rest PARTITION OF parts DEFAULT""")
        self.install("events", "parts")
        for table in ["events", "parts"]:
            self.execute(f"INSERT INTO {table} VALUES(1, 'a'); UPDATE {table} SET id = 2; DELETE FROM {table}")
            self.assertEqual(self.old_rows(), [None, "missing", "missing", "missing"])
            self.assertIn(f"ALTER TABLE {table} REPLICA IDENTITY FULL", self.messages)

    def test_former_key_is_no_old_row(self):
        self.execute("""CREATE TABLE parts(id integer, n integer, body text, PRIMARY KEY(id, n)) PARTITION BY LIST(id);
            ALTER TABLE parts REPLICA IDENTITY FULL; CREATE TABLE rest PARTITION OF parts DEFAULT; INSERT INTO parts VALUES(1, 2, 'a')""")
        self.install("parts")
        self.execute("DELETE FROM parts; ALTER TABLE parts DROP CONSTRAINT parts_pkey, ADD PRIMARY KEY(id)")
        self.assertEqual(self.old_rows(), ["missing"])

    def test_lines_have_the_time_of_their_commit(self):
        self.install()
        before = self.execute("SELECT now()")
        self.execute("INSERT INTO events VALUES(1); DELETE FROM events; TRUNCATE events")
        after = self.execute("SELECT now()")
        [time] = {line["time"] for line in self.drain("--commits")}
        self.assertTrue(before < datetime.datetime.fromisoformat(time) < after, time)
