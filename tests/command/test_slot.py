"""`--slot`: the lines, their delivery, and the dangers of a permanent slot."""

import concurrent.futures
import contextlib
import json
import re
import subprocess

import psycopg
from cluster import Cluster
from processes import KVWATCH, LIMIT, eventually
from slots import HELD, LARGE, SlotTest, peak_mebibytes, printed_question, summary


class LineTest(SlotTest):
    def test_an_outbox_loses_no_deleted_row(self):
        self.install()
        for key in [2, 1]:
            self.execute(f"INSERT INTO events VALUES({key}, 'mail'); DELETE FROM events")
        lines = self.drain("--commits")
        self.assertEqual(summary(lines), ["put events/2", "delete events/2", "commit", "put events/1", "delete events/1", "commit"])
        position = self.execute(f"SELECT ('0/0'::pg_lsn + {lines[0]['revision']})::text")
        self.assertEqual([line["id"] for line in lines[:2]], [f"{position}:0", f"{position}:1"])
        self.assertEqual(self.drain(), [])

    def test_old_rows_are_neither_read_nor_repeated(self):
        self.execute("INSERT INTO events SELECT i, 'old' FROM generate_series(1, 1000) i")
        self.install()
        with psycopg.connect(self.url) as locker:
            locker.execute("LOCK events")
            self.assertEqual(self.drain(), [])
        self.execute("ALTER TABLE events ADD seen integer DEFAULT 0; UPDATE events SET seen = 1 WHERE id = 1")
        self.execute("ALTER TABLE events RENAME TO mails; ALTER TABLE mails RENAME body TO text; INSERT INTO mails VALUES(0, 'new')")
        self.execute("UPDATE mails SET id = -1 WHERE id = 0; TRUNCATE mails")
        lines = self.drain()
        self.assertEqual(summary(lines), ["put events/1", "put mails/0", "delete mails/0", "put mails/-1", "truncate mails"])
        expected = [({"id": 1, "body": "old", "seen": 1}, False), ({"id": 0, "text": "new", "seen": 0}, True)]
        self.assertEqual([(line["row"], line["insert"]) for line in lines[:2]], expected)

    def test_keys_and_rows_equal_those_of_a_follower(self):
        self.execute("""CREATE DOMAIN small AS int2; CREATE DOMAIN tiny AS small; CREATE TYPE mood AS ENUM('ok'); CREATE SCHEMA "A b";
            CREATE TABLE "A b".t(a tiny, b text, c bool, d bytea, e float8, f mood, g timestamptz, h jsonb, i int[], "j""k" numeric,
                twice integer GENERATED ALWAYS AS (a * 2) STORED, PRIMARY KEY(b, a))""")
        self.install('"A b".t')
        for identity in ["DEFAULT", "FULL"]:
            self.execute(f"""ALTER TABLE "A b".t REPLICA IDENTITY {identity}; DELETE FROM "A b".t;
                INSERT INTO "A b".t VALUES(1, '7,\u2028', true, '\\x00ff', 'NaN', 'ok', now(), '{{"a": 1}}', '{{1}}', 1.50)""")
            state = self.kvwatch("tail", self.url, '--table="A b".t', "--once").split("\n")[1]
            line = self.drain()[-1]
            self.assertEqual([line["key"], line["row"]], [json.loads(state)[field] for field in ["key", "row"]])

    def test_unchanged_values_are_named_or_supplied(self):
        self.execute("""CREATE TABLE parts(id integer PRIMARY KEY, body text, n integer) PARTITION BY LIST(id);
            CREATE TABLE one PARTITION OF parts FOR VALUES IN(1); ALTER TABLE parts REPLICA IDENTITY FULL""")
        self.install("parts")
        self.execute("CREATE TABLE two PARTITION OF parts DEFAULT; ALTER TABLE one REPLICA IDENTITY FULL")
        self.execute(f"INSERT INTO parts SELECT i, {LARGE}, 0 FROM generate_series(1, 2) i")
        self.drain()
        self.execute("UPDATE parts SET n = 1; UPDATE parts SET id = 3 WHERE id = 2")
        full, *others = [line for line in self.drain() if line["type"] == "put"]
        self.assertEqual((len(full["row"]["body"]), full.get("unchanged")), (16000, None))
        self.assertEqual([(line["row"], line["unchanged"]) for line in others], [({"id": key, "n": 1}, ["body"]) for key in [2, 3]])

    def test_a_renamed_key_invents_no_delete(self):
        self.execute("ALTER TABLE events REPLICA IDENTITY FULL")
        self.install()
        self.execute("INSERT INTO events VALUES(1, 'a'); UPDATE events SET body = 'b'")
        self.execute("ALTER TABLE events RENAME id TO number; ALTER TABLE events ADD seen integer")
        self.assertEqual(summary(self.drain()), ["put events/1"] * 2)

    def test_no_key_is_guessed_for_a_replaced_table(self):
        self.execute("CREATE TABLE items(name text, kind text, id integer PRIMARY KEY); ALTER TABLE items REPLICA IDENTITY FULL")
        self.install("items")
        self.execute("INSERT INTO items VALUES('a', 'same', 1); DROP TABLE items; CREATE TABLE items(title text, number integer PRIMARY KEY)")
        self.install("items", status=1)
        self.assertEqual(summary(self.drain()), ["put items/a,same,1"])
        self.assertIn("all columns as their key", self.messages)

    def test_flags_without_a_meaning_are_refused(self):
        for flag in ["--state", "--where=id=1", "--key=events=body", "--table=events", f"--position={self.directory}/p"]:
            self.assertIn(f"leave out {flag.split('=')[0]} with --slot: ", self.refusal(flag))
        self.assertIn("no current rows", self.kvwatch("run", self.url, "--slot=mail", "--whole-state", "--", "true", status=1))
        self.assertIn("--slot is for PostgreSQL", self.refusal(url=self.file))
        discarded = self.start(KVWATCH, "tail", self.url, "--slot=mail", stdout=subprocess.DEVNULL)
        self.assertEqual(discarded.wait(), 1)


class RightsTest(SlotTest):
    def setUp(self):
        super().setUp()
        self.install()
        self.execute("CREATE ROLE reader LOGIN REPLICATION PASSWORD 'x'; GRANT SELECT(id) ON events TO reader")
        self.reader = self.cluster.url("reader:x")

    def test_grants_hide_earlier_and_later_columns(self):
        self.execute("INSERT INTO events VALUES(1, 'secret'); ALTER TABLE events RENAME body TO text")
        self.execute("ALTER TABLE events ADD later text; INSERT INTO events VALUES(2, 'secret', 'secret')")
        self.assertEqual([line["row"] for line in self.drain(url=self.reader)], [{"id": 1}, {"id": 2}])

    def test_a_revoked_column_stops_while_running(self):
        self.execute("GRANT SELECT ON events TO reader")
        tail = self.tail(self.reader, "--slot=mail")
        tail.line()
        self.execute("REVOKE SELECT ON events FROM reader; GRANT SELECT(id) ON events TO reader")
        eventually(lambda: self.execute("DELETE FROM events; INSERT INTO events VALUES(1, 'secret')") or tail.json("row") == ({"id": 1},))

    def test_chosen_columns_outlast_migrations(self):
        self.execute("ALTER TABLE events ADD secret text")
        tail = self.tail(self.url, "--slot=mail", "--columns=events=BODY")
        self.execute("ALTER TABLE events RENAME TO mails; ALTER TABLE mails ADD later text; INSERT INTO mails VALUES(1, 'a', 'b', 'c')")
        self.assertEqual([tail.json("row")[0] for _ in range(2)], [None, {"id": 1, "body": "a"}])

    def test_no_key_shows_a_hidden_column(self):
        self.execute("""CREATE TABLE users(token text NOT NULL UNIQUE, name text NOT NULL UNIQUE); ALTER TABLE users REPLICA IDENTITY FULL;
            GRANT SELECT ON users TO reader; ALTER TABLE events REPLICA IDENTITY FULL""")
        self.install("users")
        self.execute("INSERT INTO users VALUES('secret', 'ada'); INSERT INTO events VALUES(1, 'secret')")
        self.execute("ALTER TABLE events DROP body, DROP CONSTRAINT events_pkey, ADD uid serial PRIMARY KEY; GRANT SELECT(uid) ON events TO reader")
        question = printed_question(self.refusal("--columns=users=name", url=self.reader))
        said = self.refusal("--columns=users=name", "--earlier=" + question.replace("?", "-"), url=self.reader)
        self.assertEqual(("hidden now" in said, "secret" in said), (True, False))
        self.assertEqual(summary(self.drain("--columns=users=name")), ["put users/ada", "put events/1,secret"])

    def test_chosen_columns_hide_a_former_key(self):
        self.execute("CREATE TABLE users(email text PRIMARY KEY, id integer NOT NULL); CREATE TABLE other(LIKE users INCLUDING ALL)")
        self.install("users")
        self.execute("INSERT INTO users VALUES('secret', 1); ALTER TABLE users DROP email, ADD PRIMARY KEY(id)")
        self.assertIn("does not have it", self.refusal("--columns=other=id"))
        question = printed_question(self.refusal("--columns=users=id"))
        said = self.refusal("--columns=users=id", "--earlier=" + question.replace("?email", "-email").replace("?", ""))
        self.assertEqual(("hidden now" in said, "secret" in said), (True, False))
        self.assertEqual(summary(self.drain()), ["put users/secret"])

    def test_an_unknown_key_merges_no_rows(self):
        self.execute("ALTER TABLE events REPLICA IDENTITY FULL; INSERT INTO events VALUES(1, 'same'), (2, 'same')")
        self.execute("ALTER TABLE events DROP CONSTRAINT events_pkey, ADD uid serial PRIMARY KEY")
        self.assertIn("hidden now", self.refusal("--columns=events=body"))
        self.assertEqual(summary(self.drain()), ["put events/1,same", "put events/2,same"])

    def test_renamed_key_columns_stay_in_keys(self):
        self.execute("CREATE TABLE pairs(a integer, b integer, shown text, secret text, PRIMARY KEY(a, b))")
        self.install("pairs")
        self.execute("INSERT INTO pairs VALUES(1, 2, 'x', 'y'); ALTER TABLE pairs RENAME a TO c; ALTER TABLE pairs RENAME b TO d")
        [line] = self.answer("--columns=pairs=shown", hidden=["secret"])
        self.assertEqual((line["key"], line["row"]), ("pairs/1,2", {"a": 1, "b": 2, "shown": "x"}))

    def test_busy_tables_share_one_read_of_rights(self):
        names = [f"t{nth}" for nth in range(20)]
        self.execute("".join(f"CREATE TABLE {name}(id serial PRIMARY KEY);" for name in names))
        self.install(*names)
        self.configure("log_statement", "all")
        tail = self.tail(self.url, "--slot=mail")
        tail.line()

        def is_shared():
            self.execute("".join(f"INSERT INTO {name} DEFAULT VALUES;" for name in names))
            self.assertEqual([tail.json("key")[0].split("/")[0] for _ in names], names)
            return re.search("'t0'::name.*'t19'::name", self.cluster.log())

        eventually(is_shared)

    def test_chosen_columns_cover_a_former_table(self):
        self.execute("ALTER TABLE events RENAME TO old; CREATE TABLE events(LIKE old INCLUDING ALL) PARTITION BY LIST(id)")
        self.execute("ALTER TABLE events ATTACH PARTITION old DEFAULT; INSERT INTO events VALUES(1, 'secret')")
        self.install(status=1)
        self.assertEqual(self.drain("--columns=events=id")[0]["row"], {"id": 1})

    def test_a_followers_column_list_applies(self):
        self.execute("CREATE PUBLICATION kvwatch_list FOR TABLE events(id); INSERT INTO events VALUES(1, 'secret')")
        self.assertIn("only a column list", self.refusal())
        self.assertEqual(self.drain("--columns=events=id")[0]["row"], {"id": 1})

    def test_a_dropped_table_loses_no_value(self):
        self.execute("GRANT SELECT ON events TO reader; INSERT INTO events VALUES(1, 'a'); DROP TABLE events")
        self.kvwatch("install", self.url, "--slot=mail", status=1)
        self.assertIn("as its owner", self.refusal(url=self.reader))
        self.assertEqual(self.drain()[0]["row"], {"id": 1, "body": "a"})

    def test_missing_rights_consume_nothing(self):
        self.execute("INSERT INTO events VALUES(1, 'secret'); ALTER TABLE events ENABLE ROW LEVEL SECURITY")
        self.assertIn("row-level security", self.refusal(url=self.reader))
        self.execute("ALTER TABLE events DISABLE ROW LEVEL SECURITY; REVOKE ALL ON events FROM reader")
        self.assertIn("GRANT SELECT", self.refusal(url=self.reader))
        self.assertEqual(summary(self.drain()), ["put events/1"])


class DeliveryTest(SlotTest):
    def setUp(self):
        super().setUp()
        self.install()

    def test_only_a_success_confirms(self):
        self.execute("INSERT INTO events VALUES(1, 'a')")
        line = ["run", self.url, "--slot=mail", "--once", "--", "sh", "-c"]
        first = self.kvwatch(*line, "cat; exit 3", status=3).split("\n")[0]
        self.assertEqual(self.kvwatch(*line, "cat"), f"{first}\n")
        self.assertEqual(self.kvwatch(*line, "echo ran"), "")

    def test_max_rows_splits_only_larger_transactions(self):
        for first, last in [(1, 2), (3, 4), (5, 11), (12, 12)]:
            self.execute(f"INSERT INTO events SELECT i FROM generate_series({first}, {last}) i")
        sizes = self.kvwatch("run", self.url, "--slot=mail", "--once", "--max-rows=3", "--", "wc", "-l")
        self.assertEqual(sizes.split(), ["2", "2", "3", "3", "2"])

    def test_a_part_of_a_transaction_is_not_confirmed(self):
        self.execute("INSERT INTO events VALUES(1), (2)")
        self.kvwatch("run", self.url, "--slot=mail", "--once", "--max-rows=1", "--", "grep", "events/1", status=1)
        self.assertEqual(len(self.drain()), 2)

    def test_a_spare_takes_over_unconfirmed_changes(self):
        first = self.consume(HELD)
        self.execute("INSERT INTO events VALUES(1, 'a')")
        held = first.line()
        spare = self.consume("cat")
        spare.says("waiting, because slot mail has a consumer")
        self.assertIn("has a consumer", self.kvwatch("remove", self.url, "--slot=mail", status=1))
        first.process.kill()
        self.assertEqual(spare.line(), held)
        (self.directory / "go").touch()

    def test_a_large_transaction_needs_little_memory(self):
        run = self.consume("wc -l")
        self.execute("INSERT INTO events VALUES(0)")
        run.line()
        before = peak_mebibytes(run)
        self.execute("INSERT INTO events SELECT i, repeat('x', 1000) FROM generate_series(1, 20000) i")
        self.assertEqual(run.line().strip(), "20000")
        self.assertLess(peak_mebibytes(run) - before, 16)

    def test_whole_transactions_precede_a_large_one(self):
        self.execute("INSERT INTO events VALUES(0)")
        self.execute("INSERT INTO events SELECT i, repeat('x', 1000) FROM generate_series(1, 3000) i")
        self.assertEqual(self.kvwatch("run", self.url, "--slot=mail", "--once", "--", "wc", "-l").split(), ["1", "3000"])

    def test_an_unusable_spool_keeps_its_connection(self):
        spool = self.directory / "spool"
        run = self.start(KVWATCH, "run", self.url, "--slot=mail", "--", "wc", "-l", env={"TMPDIR": str(spool)})
        self.execute("INSERT INTO events SELECT i, repeat('x', 1000) FROM generate_series(1, 3000) i")
        run.says("TMPDIR")
        spool.mkdir()
        self.assertEqual((run.line().strip(), "".join(run.messages).count("watching slot")), ("3000", 1))

    def test_a_pending_commit_blocks_no_shutdown(self):
        run = self.consume(HELD)
        self.execute("INSERT INTO events VALUES(1, 'a')")
        first = run.line()
        self.cluster.control("restart", "--mode=fast", f"--timeout={LIMIT}")
        (self.directory / "go").touch()
        self.assertEqual(run.line(), first)

    def test_idle_tables_hold_back_no_log(self):
        self.tail(self.url, "--slot=mail")
        self.execute("CREATE TABLE other AS SELECT generate_series(1, 100000)")
        end = self.execute("SELECT pg_current_wal_lsn()::text")
        eventually(lambda: self.execute("CHECKPOINT") or self.slot(f"restart_lsn >= '{end}'"))

    def test_an_invisible_commit_is_not_passed_on(self):
        tail = self.tail(self.url, "--slot=mail")
        tail.line()
        self.configure("synchronous_standby_names", "absent")
        with concurrent.futures.ThreadPoolExecutor() as pool, contextlib.ExitStack() as cleanup:
            cleanup.callback(self.configure, "synchronous_standby_names", "")
            pool.submit(self.execute, "INSERT INTO events VALUES(1, 'a')")
            eventually(lambda: self.execute("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"))
            end = self.execute("SELECT pg_current_wal_flush_lsn()::text")
            eventually(lambda: self.execute(f"SELECT sent_lsn >= '{end}' FROM pg_stat_replication"))
            is_early = not tail.lines.empty() or self.slot(f"confirmed_flush_lsn >= '{end}'")
        self.assertEqual((is_early, tail.json("key")), (False, ("events/1",)))

    def test_a_consumer_is_never_a_synchronous_standby(self):
        tail = self.tail(self.url, "--slot=mail")
        self.configure("synchronous_standby_names", "*")
        tail.says("synchronous_standby_names")
        eventually(lambda: not self.slot("active"))
        self.assertIn("synchronous_standby_names", self.refusal())


class UpkeepTest(SlotTest):
    def test_install_needs_a_limit_or_a_flag(self):
        self.configure("max_slot_wal_keep_size", "-1")
        self.assertIn("max_slot_wal_keep_size", self.install(status=1))
        self.assertEqual(self.execute("SELECT count(*) FROM pg_publication"), 0)
        self.kvwatch("install", self.url, "--slot=Mail", "--table=events", "--allow-unlimited-wal")
        self.assertRegex(self.kvwatch("status", self.url), r"slot mail: has no consumer, and retains \d+ bytes of WAL, without a limit")
        if int(self.execute("SHOW server_version_num")) >= 170000:
            self.assertTrue(self.slot("failover"))

    def test_install_breaks_no_delete(self):
        self.execute("CREATE TABLE notes(text text); CREATE TABLE blind(id integer PRIMARY KEY); ALTER TABLE blind REPLICA IDENTITY NOTHING")
        self.assertIn("no primary key", self.install("events", "notes", status=1))
        self.assertIn("replica identity", self.install("events", "blind", status=1))
        self.assertEqual((self.execute("SELECT count(*) FROM pg_publication"), self.cluster.slots()), (0, 0))

    def test_only_remove_with_the_slot_drops_it(self):
        self.execute("CREATE TABLE notes(id integer PRIMARY KEY)")
        self.install()
        self.execute("INSERT INTO events VALUES(1)")
        self.install("events", "notes")
        self.assertIn("kept, because you gave no --slot: slot mail", self.kvwatch("remove", self.url))
        self.assertFalse(self.execute("SELECT pubname FROM pg_publication").startswith("kvwatch_"))
        self.kvwatch("remove", self.url, "--slot=mail", "--table=events")
        self.execute("INSERT INTO events VALUES(2); INSERT INTO notes VALUES(3)")
        self.assertEqual(summary(self.drain()), ["put events/1", "put notes/3"])
        self.kvwatch("remove", self.url, "--slot=mail")
        self.assertEqual((self.execute("SELECT count(*) FROM pg_publication"), self.cluster.slots()), (0, 0))
        self.assertIn("missed changes", self.refusal())

    def test_remove_needs_no_view_of_slots(self):
        self.execute("CREATE ROLE app LOGIN PASSWORD 'x'; REVOKE SELECT ON pg_replication_slots FROM PUBLIC")
        self.assertIn("cannot list the slots", self.kvwatch("remove", self.cluster.url("app:x")))

    def test_a_foreign_slot_is_left_alone(self):
        self.execute("SELECT pg_create_logical_replication_slot('mail', 'pgoutput')")
        for said in [self.install(status=1), self.refusal(), self.kvwatch("remove", self.url, "--slot=mail", status=1)]:
            self.assertIn("another program", said)
        self.assertEqual(self.cluster.slots(), 1)

    def test_a_returned_table_reports_missed_changes(self):
        self.install()
        self.execute("INSERT INTO events VALUES(1); ALTER PUBLICATION slot_mail_kvwatch DROP TABLE events")
        self.execute("INSERT INTO events VALUES(2)")
        self.execute("ALTER PUBLICATION slot_mail_kvwatch ADD TABLE events")
        self.assertRegex(self.refusal(), "missed changes.*table events")
        self.assertRegex(self.install(status=1), "missed changes.*table events.*repaired")
        self.install()
        self.assertEqual(summary(self.drain()), ["put events/1"])

    def test_a_replaced_table_ends_a_running_consumer(self):
        self.install()
        tail = self.tail(self.url, "--slot=mail")
        self.execute("DROP TABLE events; CREATE TABLE events(id integer PRIMARY KEY)")
        self.assertEqual(tail.wait(), 1)
        tail.says("missed changes")

    def test_a_swapped_table_reports_missed_changes(self):
        self.install()
        self.execute("ALTER TABLE events RENAME TO old; CREATE TABLE events(LIKE old INCLUDING ALL)")
        self.assertRegex(self.refusal(), "missed changes.*events was replaced")
        self.assertIn("events was replaced", self.install(status=1))
        self.assertEqual(self.drain(), [])

    def test_install_reports_a_vanished_slot_once(self):
        self.install()
        self.install()
        self.execute("SELECT pg_drop_replication_slot('mail')")
        self.assertRegex(self.install(status=1), "missed changes.*was gone")
        self.install()
        self.execute("INSERT INTO events VALUES(1)")
        self.assertEqual(summary(self.drain()), ["put events/1"])

    def test_killed_install_hides_no_gap(self):
        self.install()
        self.execute("DROP TABLE events; CREATE TABLE events(id integer PRIMARY KEY); INSERT INTO events VALUES(1)")
        with psycopg.connect(self.url) as writer:
            writer.execute("SELECT pg_current_xact_id()")
            install = self.start(KVWATCH, "install", self.url, "--slot=mail", "--table=events")
            install.says("waits for the open write transactions")
            install.kill()
        self.assertRegex(self.install(status=1), "missed changes.*table events.*repaired")
        self.assertRegex("".join(install.messages), "missed changes.*table events")
        self.install()
        self.assertEqual(self.drain(), [])

    def test_install_names_each_table_that_is_gone(self):
        self.execute("CREATE TABLE a(id integer PRIMARY KEY); CREATE TABLE b(id integer PRIMARY KEY)")
        for nth, flags in enumerate([[], ["--state"]]):
            self.kvwatch("install", self.url, "--slot=mail", "--table=events", "--table=a", "--table=b", *flags)
            self.execute(f"DROP TABLE events, a; ALTER TABLE b RENAME TO old{nth}")
            self.execute("".join(f"CREATE TABLE {name}(id integer PRIMARY KEY);" for name in ["events", "a", "b"]))
            self.assertEqual(re.findall(r"--table public\.(\w+)", self.install(status=1)), ["a", "b"])
            self.assertIn(f"Its tables: events, old{nth}\n", self.kvwatch("status", self.url, "--slot=mail"))
            self.kvwatch("remove", self.url, "--slot=mail")

    def test_a_second_install_waits_for_the_first(self):
        line = [KVWATCH, "install", self.url, "--slot=mail", "--table=events"]
        installs = []
        with psycopg.connect(self.url) as writer:
            writer.execute("SELECT pg_current_xact_id()")
            for _ in range(2):
                installs.append(self.start(*line))
                installs[-1].says("waits for the open write transactions")
        self.assertEqual([install.wait() for install in installs], [0, 0])

    def test_a_new_publication_reports_missed_changes(self):
        self.install()
        self.execute("DROP PUBLICATION slot_mail_kvwatch; CREATE PUBLICATION slot_mail_kvwatch FOR TABLE events")
        self.assertRegex(self.refusal(), "missed changes.*install URL --slot mail")
        self.assertIn("has lost any changes", self.install(status=1))

    def test_a_new_table_waits_for_open_writers(self):
        self.execute("CREATE TABLE notes(id integer PRIMARY KEY)")
        self.install()
        with psycopg.connect(self.url) as writer:
            writer.execute("INSERT INTO notes VALUES(1)")
            install = self.start(KVWATCH, "install", self.url, "--slot=mail", "--table=notes")
            install.says("waits for the open write transactions")
        self.assertEqual(install.wait(), 0)

    def test_an_unlogged_partition_reports_missed_changes(self):
        self.execute("CREATE TABLE parts(id integer PRIMARY KEY) PARTITION BY LIST(id)")
        self.install("parts")
        self.execute("CREATE UNLOGGED TABLE rest PARTITION OF parts DEFAULT")
        self.assertRegex(self.refusal(), "missed changes.*rest is unlogged")
        self.execute("ALTER TABLE rest SET LOGGED, REPLICA IDENTITY DEFAULT")
        self.assertIn("as those of parts", self.refusal("--columns=rest=id"))

    def test_an_inheriting_table_stops_the_consumer(self):
        self.execute("CREATE TABLE parts(id integer PRIMARY KEY) PARTITION BY LIST(id)")
        self.install("events", "parts")
        self.execute("CREATE TABLE rest PARTITION OF parts DEFAULT; INSERT INTO parts VALUES(1)")
        self.assertEqual(summary(self.drain()), ["put parts/1"])
        tail = self.tail(self.url, "--slot=mail")
        self.execute("CREATE TABLE heir() INHERITS(events)")
        remedy = tail.says("heir inherits from events.*`(ALTER .*?)`")[1]
        self.assertEqual(tail.wait(), 1)
        self.kvwatch("status", self.url, "--slot=mail", status=1)
        self.execute(f"INSERT INTO events VALUES(2); {remedy}")
        self.assertEqual(summary(self.drain()), ["put events/2"])

    def test_slot_with_a_state_advises_no_heir(self):
        self.order_load("events")
        self.execute("CREATE TABLE heir(PRIMARY KEY(id)) INHERITS(events)")
        self.assertEqual(re.findall("`(.*?)`", self.refusal()), ["ALTER TABLE public.heir NO INHERIT events"])

    def test_an_installed_heir_is_delivered(self):
        self.install()
        self.execute("CREATE TABLE heir(PRIMARY KEY(id)) INHERITS(events)")
        [table] = re.findall(r"`kvwatch install URL --slot mail --table (\S+)`", self.refusal())
        self.install(table)
        self.execute("INSERT INTO events VALUES(1); INSERT INTO heir VALUES(2)")
        self.assertEqual(summary(self.drain()), ["put events/1", "put heir/2"])
        self.kvwatch("status", self.url, "--slot=mail")
        self.kvwatch("remove", self.url, "--slot=mail", "--table=events")
        self.execute("INSERT INTO heir VALUES(3)")
        self.assertEqual(summary(self.drain()), ["put heir/3"])

    def test_status_shows_a_slot_without_its_publication(self):
        self.install()
        self.execute("DROP PUBLICATION slot_mail_kvwatch")
        self.assertRegex(self.kvwatch("status", self.url), "slot mail has no publication.*missed changes")

    def test_nothing_advises_dropping_a_foreign_slot(self):
        self.execute("SELECT pg_create_logical_replication_slot('mail', 'pgoutput')")
        install = self.kvwatch("install", self.url, "--slot=mail", "--table=events", status=1)
        remove = self.kvwatch("remove", self.url, "--slot=mail", status=1)
        for said in [self.kvwatch("status", self.url), install, remove, self.refusal()]:
            self.assertRegex(said, "slot mail .* another program")
            self.assertNotIn("pg_drop_replication_slot", said)

    def test_a_lost_slot_reports_missed_changes(self):
        self.install()
        self.configure("max_slot_wal_keep_size", "1MB")
        write = "INSERT INTO events SELECT count(*) FROM events; SELECT pg_switch_wal()"
        eventually(lambda: self.execute(write) or self.execute("CHECKPOINT") or self.slot("wal_status = 'lost'"))
        self.assertRegex(self.refusal(), "missed changes.*max_slot_wal_keep_size")

    def test_a_failover_reports_missed_changes(self):
        self.install()
        standby = self.enterContext(Cluster(standby_of=self.cluster))
        self.assertIn("connect to the primary", self.refusal(url=standby.url()))
        standby.control("promote")
        self.assertRegex(self.refusal(url=standby.url()), "missed changes.*failover")
