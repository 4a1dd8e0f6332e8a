"""The checks of a job after a migration: `status --slot`, `--once` and `/readyz`."""

import json

import psycopg
from cluster import RECENT
from processes import KVWATCH, eventually
from slots import summary
from test_probe import Probed
from test_slot_reload import ReloadTest

CHOICE = "--columns=events=body"


class OutdatedTest(ReloadTest):
    def setUp(self):
        super().setUp()
        self.execute("""CREATE ROLE reader LOGIN REPLICATION PASSWORD 'x'; CREATE ROLE monitor LOGIN PASSWORD 'x';
            ALTER TABLE events ADD ssn text DEFAULT 'secret'; GRANT SELECT(id, body) ON events TO reader""")
        self.reader = self.cluster.url("reader:x")
        self.monitor = self.cluster.url("monitor:x")
        self.reload()

    def reload(self):
        self.load("events")
        self.drain()

    def erase_columns(self):
        """Leaves the record as an earlier release writes it."""
        record = self.record()
        for structure in record["structures"].values():
            structure.pop("shown", None)
        self.execute(f"COMMENT ON PUBLICATION slot_mail_kvwatch IS $${json.dumps(record)}$$")

    def shown(self):
        [structure] = self.record()["structures"].values()
        return len(structure["shown"]["columns"])

    def assert_passes(self, *flags):
        """Asks `status` both before and after a consumer has seen the migration."""
        self.probe()
        self.probe(url=self.monitor)
        self.drain(*flags)
        self.assertEqual(self.messages, "")
        self.assertNotIn("warning", self.probe(url=self.monitor))

    def assert_fails(self, *flags):
        self.probe(status=1)
        self.probe(status=1, url=self.monitor)
        self.drain(*flags, status=1)
        self.assertIn("--load public.events", self.messages)
        self.assertIn("--load public.events", self.probe(status=1))


class WrongCopyTest(Probed, OutdatedTest):
    def setUp(self):
        super().setUp()
        self.flags = [self.url, "--slot=mail"]

    def test_checks_fail_until_the_load_is_ordered(self):
        self.execute("ALTER TABLE events ADD lang text NOT NULL DEFAULT 'en'; INSERT INTO events VALUES(11)")
        self.assertEqual(summary(self.drain(status=1)), ["put events/11"])
        self.execute("INSERT INTO events VALUES(12)")
        self.assertEqual(summary(self.run_once("cat", status=1)), ["put events/12"])
        self.assertEqual(self.drain(status=1), [])
        self.listen()
        self.expect("503 stale", ready=0)
        self.follow_advice()
        self.expect_idle()
        self.probe()

    def test_running_consumer_turns_stale_and_continues(self):
        self.listen()
        self.expect_idle()
        self.execute("ALTER TABLE events ADD lang text DEFAULT 'en'")
        self.expect("503 stale")
        end = self.execute("INSERT INTO events VALUES(11) RETURNING pg_current_wal_insert_lsn()")
        eventually(lambda: self.slot(f"confirmed_flush_lsn > '{end}'"))
        log = self.directory / "log"
        eventually(lambda: log.exists() and "events/11" in log.read_text())

    def test_each_way_to_fill_old_rows_fails(self):
        self.execute("CREATE DOMAIN language AS text DEFAULT 'en'")
        for steps in [
            ["ALTER TABLE events ADD a text DEFAULT 'x'", "ALTER TABLE events ALTER a DROP DEFAULT", "VACUUM FULL events"],
            ["ALTER TABLE events ADD b float DEFAULT random()", "ALTER TABLE events ALTER b DROP DEFAULT"],
            ["ALTER TABLE events ADD c integer GENERATED ALWAYS AS IDENTITY"],
            ["ALTER TABLE events ADD d language"],
            ["ALTER TABLE events ADD e text", "ALTER TABLE events ALTER e TYPE integer USING id"],
        ]:
            with self.subTest(steps[0]):
                for step in steps:
                    self.execute(step)
                self.assert_fails()
                self.reload()

    def test_formerly_generated_column_fails(self):
        self.execute("ALTER TABLE events ADD twice integer GENERATED ALWAYS AS (2 * id) STORED")
        self.assert_passes()
        self.execute("ALTER TABLE events ALTER twice DROP EXPRESSION")
        self.assert_fails()

    def test_later_rename_of_a_new_column_fails(self):
        self.execute("ALTER TABLE events ADD note text; UPDATE events SET note = 'x'")
        self.assert_passes()
        self.execute("ALTER TABLE events RENAME note TO remark")
        self.assert_fails()

    def test_column_that_only_the_backlog_has_fails(self):
        for migration in ["RENAME note TO remark", "DROP note"]:
            self.execute(f"ALTER TABLE events ADD note text; UPDATE events SET note = 'x'; ALTER TABLE events {migration}")
            self.drain(status=1)
            self.assert_fails()
            self.reload()

    def test_dropped_column_fails_after_leaving_the_choice(self):
        self.drain("--columns=events=body,ssn")
        self.execute("ALTER TABLE events DROP ssn")
        self.assert_fails(CHOICE)

    def test_hidden_default_fails_once_it_is_chosen(self):
        self.drain(CHOICE)
        self.execute("ALTER TABLE events ADD lang text DEFAULT 'en'")
        self.assert_passes(CHOICE)
        self.drain(f"{CHOICE},lang", status=1)
        self.probe(status=1)

    def test_dropped_granted_column_fails(self):
        self.execute("ALTER TABLE events DROP body")
        self.drain(url=self.reader, status=1)
        self.probe(url=self.reader, status=1)

    def test_new_column_migrated_within_the_backlog_fails(self):
        self.execute("CREATE TYPE mood AS ENUM('ok')")
        for column, value, migration in [
            ("a text", "x", "ALTER TABLE events DROP a, ADD a text"),
            ("b mood", "ok", "ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'"),
            ("c timestamp", "2020-01-01", "SET timezone = 'UTC'; ALTER TABLE events ALTER c TYPE timestamptz"),
            ("d text", "x", "ALTER TABLE events RENAME d TO e; ALTER TABLE events ADD d text"),
        ]:
            self.reload()
            with self.subTest(migration):
                self.execute(f"ALTER TABLE events ADD {column}; UPDATE events SET {column[0]} = '{value}'")
                self.execute(migration)
                self.drain(status=1)
                self.assert_fails()

    def test_consumer_that_cannot_record_notices_a_rename(self):
        self.execute("GRANT SELECT ON events TO reader")
        self.flags = [self.reader, "--slot=mail"]
        self.listen()
        self.expect_idle()
        self.execute("ALTER TABLE events ADD note text")
        end = self.execute("UPDATE events SET note = 'x' RETURNING pg_current_wal_insert_lsn()")
        eventually(lambda: self.slot(f"confirmed_flush_lsn > '{end}'"))
        self.expect_idle()
        self.execute("ALTER TABLE events RENAME note TO remark")
        self.expect("503 stale")
        self.execute("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'reader'")
        end = self.execute("INSERT INTO events VALUES(11) RETURNING pg_current_wal_insert_lsn()")
        eventually(lambda: self.slot(f"confirmed_flush_lsn > '{end}'"))
        self.expect("503 stale")

    def test_without_a_record_any_value_fails(self):
        self.execute("GRANT SELECT ON events TO reader")
        self.load("events")
        self.drain(url=self.reader)
        self.execute("ALTER TABLE events ADD note text")
        self.drain(url=self.reader)
        self.assertIn("while it is empty", self.messages)
        self.assertIn("while it is empty", self.probe())
        self.execute("UPDATE events SET note = 'x'")
        self.drain(url=self.reader, status=1)
        self.probe(status=1)

    def test_another_role_ignores_the_owners_record(self):
        self.execute("GRANT SELECT ON events TO reader; ALTER TABLE events ADD note text; UPDATE events SET note = 'x'")
        self.drain(url=self.reader, status=1)
        self.execute("ALTER TABLE events RENAME note TO remark")
        self.drain(url=self.reader, status=1)
        self.probe(url=self.reader, status=1)

    def test_monitor_without_rights_fails_for_a_rewrite(self):
        self.execute("GRANT SELECT ON events TO reader; ALTER TABLE events ADD uid uuid DEFAULT gen_random_uuid()")
        self.erase_columns()
        self.probe(url=self.monitor, status=1)

    def test_locked_searches_keep_the_stream_alive(self):
        names = ["a", "b", "c", "d"]
        self.execute("".join(f"CREATE TABLE {name}(id integer PRIMARY KEY);" for name in names))
        self.load(*names)
        self.drain()
        self.execute("".join(f"ALTER TABLE {name} ADD lang text DEFAULT 'en';" for name in names) + "INSERT INTO events VALUES(11)")
        with psycopg.connect(self.url) as migration:
            migration.execute(f"LOCK {', '.join(names)}")
            tail = self.start(KVWATCH, "tail", self.url, "--slot=mail", "--once")
            # Only the consumer's reply sets `flush_lsn`. Without replies, enough searches would exceed `wal_sender_timeout`.
            eventually(lambda: self.execute("SELECT flush_lsn FROM pg_stat_replication WHERE EXISTS(SELECT FROM pg_locks WHERE NOT granted)"))
            self.assertEqual(tail.wait(), 1)
        self.assertIn("events/11", "".join(tail.lines.queue))
        self.assertEqual(self.probe(status=1).count("--load"), 4)

    def test_narrow_grants_of_a_monitor_hide_nothing(self):
        self.execute("GRANT SELECT(id) ON events TO monitor; ALTER TABLE events ADD lang text DEFAULT 'en'")
        self.assert_fails()
        self.execute("GRANT SELECT ON events TO reader")
        self.erase_columns()
        self.probe(status=1, url=self.monitor)

    def test_hidden_values_fail_once_they_are_chosen(self):
        self.load("events")
        self.drain(CHOICE)
        self.drain(f"{CHOICE},ssn", status=1)
        self.probe(status=1)
        self.execute("GRANT SELECT ON events TO reader")
        self.probe(status=1, url=self.reader)

    def test_hidden_default_fails_once_it_is_granted(self):
        self.load("events")
        self.execute("ALTER TABLE events ADD lang text DEFAULT 'en'")
        self.drain(url=self.reader)
        self.execute("GRANT SELECT(lang) ON events TO reader")
        self.drain(url=self.reader, status=1)
        self.probe(status=1)

    def test_running_consumer_notices_a_grant(self):
        self.load("events")
        self.flags = [self.reader, "--slot=mail"]
        self.listen()
        self.expect_idle()
        self.execute("GRANT SELECT(ssn) ON events TO reader")
        self.expect("503 stale")

    def test_change_that_erases_a_loaded_default_fails(self):
        self.load("events")
        self.execute("UPDATE events SET body = 'x'; ALTER TABLE events ADD lang text DEFAULT 'en'")
        self.assertNotIn("lang", self.drain(status=1)[-1]["row"])
        self.assert_fails()

    def test_change_before_the_order_hides_no_erased_default(self):
        self.execute("UPDATE events SET body = 'x' WHERE id = 1")
        self.load("events")
        self.execute("UPDATE events SET body = 'x' WHERE id = 2; ALTER TABLE events ADD lang text DEFAULT 'en'")
        self.drain(status=1)
        self.assert_fails()

    def test_text_that_becomes_a_short_varchar_fails(self):
        self.execute("ALTER TABLE events ALTER ssn TYPE varchar(4) USING ssn::varchar(4)")
        self.assert_fails()

    def test_default_since_an_earlier_record_fails(self):
        self.erase_columns()
        self.execute("ALTER TABLE events ADD lang text DEFAULT 'en'")
        self.drain(status=1)
        self.assert_fails()


class CorrectCopyTest(OutdatedTest):
    def test_brief_revocation_passes(self):
        self.load("events")
        self.drain(url=self.reader)
        tail = self.start(KVWATCH, "tail", self.reader, "--slot=mail")
        tail.line()
        tail.says("watching slot")
        self.execute("REVOKE ALL ON events FROM reader")
        self.await_two_checks()
        self.execute("GRANT SELECT(id, body) ON events TO reader; INSERT INTO events VALUES(11)")
        self.assertIn("events/11", tail.line())
        self.assertNotIn("differs", "".join(tail.messages))

    def await_two_checks(self):
        """Each check confirms the log that the stream has passed."""
        for _ in range(2):
            end = self.execute("INSERT INTO notes SELECT max(id) + 1 FROM notes RETURNING pg_current_wal_insert_lsn()")
            eventually(lambda end=end: self.slot(f"confirmed_flush_lsn > '{end}'"))

    def test_search_ignores_the_servers_lock_timeout(self):
        self.execute("GRANT SELECT ON events TO reader; ALTER TABLE events ADD note text")
        self.erase_columns()
        self.configure("lock_timeout", "1ms")
        with psycopg.connect(self.url) as migration:
            migration.execute("SET lock_timeout = 0; LOCK events")
            status = self.start(KVWATCH, "status", self.url, "--slot=mail")
            # The server itself waits, so that a busy machine does not use up the time of the search.
            migration.execute("""DO 'BEGIN FOR i IN 1..2000 LOOP PERFORM pg_sleep(0.01);
                EXIT WHEN EXISTS(SELECT FROM pg_locks WHERE NOT granted AND waitstart < clock_timestamp() - interval ''20ms''); END LOOP; END';
                COMMIT""")
        self.assertEqual(status.wait(), 0, status.messages)

    def test_earlier_record_passes_harmless_columns(self):
        for migration, flags in [("ADD note text", []), ("ADD secret text DEFAULT 'x'", [CHOICE])]:
            self.erase_columns()
            self.execute(f"ALTER TABLE events {migration}")
            self.drain(*flags)
            self.assert_passes(*flags)

    def test_wider_choice_with_a_load_passes(self):
        self.drain(CHOICE)
        self.load("events")
        self.assert_passes()

    def test_one_refusal_does_not_end_recording(self):
        self.execute("""CREATE SEQUENCE attempts; CREATE FUNCTION fail_once() RETURNS event_trigger LANGUAGE plpgsql
                AS 'BEGIN IF nextval(''public.attempts'') = 1 THEN RAISE disk_full; END IF; END';
            CREATE EVENT TRIGGER fail_once ON ddl_command_start WHEN TAG IN ('COMMENT') EXECUTE FUNCTION fail_once();
            ALTER TABLE events ADD remark text""")
        self.consume("cat")
        eventually(lambda: self.shown() == 4)

    def test_first_value_of_a_nullable_column_passes(self):
        self.execute("ALTER TABLE events ADD note text")
        self.assert_passes()
        self.execute("UPDATE events SET note = 'later' WHERE id = 1")
        self.assert_passes()
        self.execute("VACUUM FULL events")
        self.assert_passes()

    def test_backfill_without_a_consumer_passes(self):
        self.execute("ALTER TABLE events ADD note text; UPDATE events SET note = 'x'; ALTER TABLE events ALTER note SET DEFAULT 'y'")
        self.assert_passes()

    def test_column_without_a_value_passes(self):
        self.execute("ALTER TABLE events ADD note text")
        self.execute("VACUUM FULL events")
        self.probe()
        self.drain()
        self.execute("DELETE FROM events; ALTER TABLE events ADD lang text DEFAULT 'en'")
        self.probe()
        self.drain()
        self.execute("INSERT INTO events(id, note) VALUES(1, 'x')")
        self.assert_passes()

    def test_columns_outside_the_choice_pass(self):
        self.drain(CHOICE)
        for migration in ["ADD secret text DEFAULT 'x'", "RENAME secret TO token", "ALTER ssn TYPE varchar(9)", "DROP ssn"]:
            self.execute(f"ALTER TABLE events {migration}")
            self.assert_passes(CHOICE)

    def test_hidden_column_may_come_and_go(self):
        self.drain(CHOICE)
        self.execute("ALTER TABLE events ADD secret text; UPDATE events SET secret = 'x'; ALTER TABLE events DROP secret")
        self.assert_passes(CHOICE)

    def test_new_column_without_a_grant_passes(self):
        self.execute("ALTER TABLE events ADD token text DEFAULT 'x'")
        self.probe(url=self.reader)
        self.load("events")
        self.drain(url=self.reader)
        self.execute("ALTER TABLE events ADD secret text DEFAULT 'x'")
        self.assertEqual((self.drain(url=self.reader), self.messages), ([], ""))
        for url in [self.reader, self.url, self.monitor]:
            self.assertNotIn("warning", self.probe(url=url))
        # Another role that may replicate could be the consumer.
        self.execute("CREATE ROLE rds_replication; CREATE ROLE other IN ROLE rds_replication, pg_read_all_data")
        self.assertIn("the consumer's role", self.probe(status=1))
        self.probe(url=self.reader)

    def test_status_takes_the_choice_of_another_role(self):
        self.execute("GRANT SELECT ON events TO reader")
        self.load("events")
        self.drain(CHOICE, url=self.reader)
        self.execute("ALTER TABLE events ADD secret text DEFAULT 'x'")
        self.assertEqual((self.drain(CHOICE, url=self.reader), self.messages), ([], ""))
        self.assertIn("--columns", self.probe(status=1))
        for url in [self.url, self.reader]:
            self.kvwatch("status", url, "--slot=mail", CHOICE)
            self.kvwatch("status", url, "--slot=mail", "--columns=Body,Secret", status=1)
        self.assertIn("secert", self.kvwatch("status", self.url, "--slot=mail", "--columns=body,secert", status=1))
        self.kvwatch("status", self.url, "--slot=mail", "--columns=events=secret", CHOICE, status=1)

    def test_locked_record_delays_no_confirmation(self):
        self.execute("ALTER TABLE events ADD note text; UPDATE events SET note = 'x'")
        with psycopg.connect(self.url) as install:
            install.execute("SELECT pg_advisory_xact_lock(hashtextextended('slot_mail_kvwatch', 0))")
            self.assertEqual((len(self.drain()), self.messages), (10, ""))
        self.assertEqual(self.drain(), [])

    def test_refused_record_stops_no_consumer(self):
        self.execute("""CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE object_not_in_prerequisite_state; END';
            CREATE EVENT TRIGGER refuse ON ddl_command_start WHEN TAG IN ('COMMENT') EXECUTE FUNCTION refuse();
            ALTER TABLE events ADD note text; INSERT INTO events VALUES(11)""")
        self.assertEqual(summary(self.drain()), ["put events/11"])
        self.assertIn("cannot record", self.messages)

    def test_locked_table_fails_no_check(self):
        self.execute("ALTER TABLE events ADD note text")
        with psycopg.connect(self.url) as migration:
            migration.execute("LOCK events")
            self.probe()

    def test_consumer_completes_an_earlier_record(self):
        self.erase_columns()
        self.assert_passes()
        self.execute("ALTER TABLE events ADD note text; UPDATE events SET note = 'x'")
        self.assert_passes()


class RecentServerTest(OutdatedTest):
    programs = RECENT

    def test_stored_generated_column_passes(self):
        self.execute("ALTER TABLE events ADD words tsvector GENERATED ALWAYS AS (to_tsvector('simple', body)) STORED")
        self.reload()
        self.execute("UPDATE events SET body = 'new'")
        self.assert_passes()
