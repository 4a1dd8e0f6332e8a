"""The checks of a job after a migration: `status --slot`, `--once` and `/readyz`."""

import itertools
import json
import re
import shlex

import psycopg
from cluster import RECENT
from processes import KVWATCH, eventually
from slots import summary
from test_probe import Probed
from test_slot_reload import ReloadTest

CHOICE = "--columns=events=body"
ALL = "--columns=events=*"


class OutdatedTest(ReloadTest):
    def setUp(self):
        super().setUp()
        self.execute("""CREATE ROLE reader LOGIN REPLICATION PASSWORD 'x'; CREATE ROLE monitor LOGIN PASSWORD 'x';
            ALTER TABLE events ADD ssn text DEFAULT 'secret'; GRANT SELECT(id, body) ON events TO reader""")
        self.execute("VACUUM FULL events")
        self.reader = self.cluster.url("reader:x")
        self.monitor = self.cluster.url("monitor:x")
        self.reload()

    def reload(self, *flags):
        self.kvwatch("install", self.url, "--slot=mail", "--load=events", *flags)
        self.drain(*flags)

    def run_printed(self, said):
        [advice] = set(re.findall("`kvwatch (install [^`]*)`", said))
        return self.kvwatch(*shlex.split(advice.replace("URL", self.url)))

    def covered(self):
        [fingerprint] = self.record()["fingerprints"].values()
        return len(fingerprint["columns"])

    def assert_passes(self, *flags, url=None):
        self.drain(*flags, url=url)
        self.assertEqual(self.messages, "")
        for asker in [self.url, self.reader, self.monitor]:
            self.assertNotIn("warning", self.probe(url=asker))

    def assert_fails(self, *flags):
        """Asks `status` both before and after a consumer and `install` have seen the migration."""
        self.probe(status=1, url=self.monitor)
        self.drain(*flags, status=1)
        self.assertIn("--load public.events", self.messages)
        self.install()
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
            ["ALTER TABLE events ADD f text; UPDATE events SET f = 'x'"],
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

    def test_new_column_migrated_within_the_backlog_fails(self):
        self.execute("CREATE TYPE mood AS ENUM('ok')")
        for column, value, migration in [
            ("a text", "x", "ALTER TABLE events DROP a"),
            ("a text", "x", "ALTER TABLE events DROP a, ADD a text"),
            ("b mood", "ok", "ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'"),
            ("d text", "x", "ALTER TABLE events RENAME d TO e; ALTER TABLE events ADD d text"),
        ]:
            self.reload()
            with self.subTest(migration):
                self.execute(f"ALTER TABLE events ADD {column}; UPDATE events SET {column[0]} = '{value}'")
                self.execute(migration)
                self.assert_fails()

    def test_renamed_label_fails_once_it_is_recorded(self):
        self.execute("CREATE TYPE mood AS ENUM('ok'); ALTER TABLE events ADD mood mood")
        self.install()
        self.execute("ALTER TYPE mood ADD VALUE 'new'")
        self.assert_passes()
        self.execute("ALTER TYPE mood RENAME VALUE 'new' TO 'old'")
        self.assert_fails()

    def test_locked_searches_keep_the_stream_alive(self):
        names = ["a", "b", "c", "d"]
        self.execute("".join(f"CREATE TABLE {name}(id integer PRIMARY KEY);" for name in names))
        self.load(*names)
        self.drain()
        self.execute("".join(f"ALTER TABLE {name} ADD lang text;" for name in names) + "INSERT INTO events VALUES(11)")
        with psycopg.connect(self.url) as migration:
            migration.execute(f"LOCK {', '.join(names)}")
            tail = self.start(KVWATCH, "tail", self.url, "--slot=mail", "--once")
            # Only the consumer's reply sets `flush_lsn`. Without replies, enough searches would exceed `wal_sender_timeout`.
            eventually(lambda: self.execute("SELECT flush_lsn FROM pg_stat_replication WHERE EXISTS(SELECT FROM pg_locks WHERE NOT granted)"))
            self.assertEqual(tail.wait(), 1)
            self.assertEqual(self.probe(status=1).count("--load public"), 4)
        self.assertIn("events/11", "".join(tail.lines.queue))
        self.assert_passes()

    def test_default_after_the_order_fails(self):
        self.load("events")
        self.execute("UPDATE events SET body = 'x'; ALTER TABLE events ADD lang text DEFAULT 'en'")
        self.assertNotIn("lang", self.drain(status=1)[-1]["row"])
        self.assert_fails()

    def test_text_that_becomes_a_short_varchar_fails(self):
        self.execute("ALTER TABLE events ALTER ssn TYPE varchar(4) USING ssn::varchar(4)")
        self.assert_fails()


class CorrectCopyTest(OutdatedTest):
    def test_brief_revocation_passes(self):
        self.reload(CHOICE)
        tail = self.start(KVWATCH, "tail", self.reader, "--slot=mail")
        tail.line()
        tail.says("watching slot")
        self.execute("REVOKE ALL ON events FROM reader")
        self.await_two_checks()
        self.execute("GRANT SELECT(id, body) ON events TO reader; INSERT INTO events VALUES(11)")
        self.assertIn("events/11", tail.line())
        self.assertNotIn("install", "".join(tail.messages))

    def await_two_checks(self):
        """Each check confirms the log that the stream has passed."""
        for _ in range(2):
            end = self.execute("INSERT INTO notes SELECT max(id) + 1 FROM notes RETURNING pg_current_wal_insert_lsn()")
            eventually(lambda end=end: self.slot(f"confirmed_flush_lsn > '{end}'"))

    def test_install_searches_without_a_time_limit(self):
        self.execute("ALTER TABLE events ADD note text")
        self.assertIn("without --load", self.probe(status=1))
        self.configure("lock_timeout", "1ms")
        with psycopg.connect(self.url) as migration:
            migration.execute("SET lock_timeout = 0; LOCK events")
            install = self.start(KVWATCH, "install", self.url, "--slot=mail")
            eventually(lambda: self.execute("SELECT true FROM pg_locks WHERE NOT granted AND waitstart < now() - interval '3s'"))
        self.assertEqual((install.wait(), install.messages), (0, []))
        self.execute("UPDATE events SET note = 'x'")
        self.assert_passes()

    def test_load_of_a_new_table_accepts_columns(self):
        self.execute("ALTER TABLE events ADD note text")
        self.load("notes")
        self.probe()

    def test_install_explains_a_refused_search(self):
        self.execute("""CREATE ROLE app LOGIN PASSWORD 'x'; ALTER TABLE events OWNER TO app;
            GRANT CREATE ON DATABASE postgres TO app; ALTER PUBLICATION slot_mail_kvwatch OWNER TO app""")
        owner = ["install", self.cluster.url("app:x"), "--slot=mail"]
        self.kvwatch(*owner)
        self.execute("ALTER TABLE events ADD note text, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
        self.assertRegex(self.kvwatch(*owner), 'cannot tell whether column "note".*row-level')

    def test_running_owner_accepts_an_empty_column(self):
        run = self.consume("cat")
        run.says("watching")
        self.execute("ALTER TABLE events ADD note text")
        eventually(lambda: self.covered() == 4)
        self.execute("UPDATE events SET note = 'x'")
        self.assertEqual(json.loads(run.line())["row"]["note"], "x")
        self.probe()

    def test_one_refusal_does_not_end_recording(self):
        self.execute("""CREATE SEQUENCE attempts; CREATE FUNCTION fail_once() RETURNS event_trigger LANGUAGE plpgsql
                AS 'BEGIN IF nextval(''public.attempts'') = 1 THEN RAISE disk_full; END IF; END';
            CREATE EVENT TRIGGER fail_once ON ddl_command_start WHEN TAG IN ('COMMENT') EXECUTE FUNCTION fail_once();
            ALTER TABLE events ADD remark text""")
        self.consume("cat")
        eventually(lambda: self.covered() == 4)

    def test_default_in_an_empty_table_passes(self):
        self.execute("DELETE FROM events; ALTER TABLE events ADD lang text DEFAULT 'en'")
        self.install()
        self.execute("INSERT INTO events VALUES(1)")
        self.assert_passes()

    def test_locked_record_delays_no_confirmation(self):
        self.execute("UPDATE events SET body = 'x'; ALTER TABLE events ALTER body SET NOT NULL")
        with psycopg.connect(self.url) as install:
            install.execute("SELECT pg_advisory_xact_lock(hashtextextended('slot_mail_kvwatch', 0))")
            self.assertEqual((len(self.drain()), self.messages), (10, ""))
        self.assertEqual(self.drain(), [])

    def test_refused_record_stops_no_consumer(self):
        self.execute("""CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE object_not_in_prerequisite_state; END';
            CREATE EVENT TRIGGER refuse ON ddl_command_start WHEN TAG IN ('COMMENT') EXECUTE FUNCTION refuse();
            ALTER TABLE events ADD note text; INSERT INTO events VALUES(11)""")
        self.assertEqual(summary(self.drain(status=1)), ["put events/11"])
        self.assertIn("cannot record", self.messages)
        self.assertEqual(self.drain(status=1), [])


class ListTest(OutdatedTest):
    def list_columns(self, *flags, url=None, status=0):
        return self.kvwatch("install", url or self.url, "--slot=mail", *flags, status=status)

    def assert_stops(self, cause, *flags, url=None):
        self.assertEqual(self.drain(*flags, url=url, status=1), [])
        self.assertIn(cause, self.messages)

    def assert_delivers(self, column, *flags, url=None):
        """The update of that column has waited for this consumer."""
        self.assertEqual([line["row"][column] for line in self.drain(*flags, url=url)], ["new"])
        self.probe()

    def test_hiding_consumer_needs_a_list(self):
        self.execute("UPDATE events SET ssn = 'new' WHERE id = 1")
        for flags, url in [([CHOICE], self.url), ([], self.reader)]:
            self.assert_stops("needs a list", *flags, url=url)
        self.run_printed(self.messages)
        self.assert_passes(url=self.reader)
        self.assert_passes(CHOICE)

    def test_older_flags_lose_no_value(self):
        self.execute("GRANT SELECT ON events TO reader")
        self.reload(f"{CHOICE},ssn")
        self.execute("UPDATE events SET ssn = 'new' WHERE id = 1")
        self.assert_stops('hides column "ssn"', CHOICE, url=self.reader)
        self.assert_delivers("ssn", f"{CHOICE},ssn", url=self.reader)

    def test_revoked_column_loses_no_value(self):
        self.execute("GRANT SELECT(ssn) ON events TO reader")
        self.reload(f"{CHOICE},ssn")
        tail = self.tail(self.reader, "--slot=mail")
        tail.line()
        self.execute("REVOKE SELECT(ssn) ON events FROM reader; UPDATE events SET ssn = 'new' WHERE id = 1")
        tail.says('hides column "ssn"')
        self.execute("GRANT SELECT(ssn) ON events TO reader")
        self.assertEqual(tail.json("row"), ({"id": 1, "body": "99", "ssn": "new"},))

    def test_later_grant_of_the_table_loses_no_value(self):
        self.execute("UPDATE events SET ssn = 'new' WHERE id = 1")
        self.assert_stops("needs a list", url=self.reader)
        self.execute("GRANT SELECT ON events TO reader")
        self.assert_delivers("ssn", url=self.reader)

    def test_new_column_loses_no_value(self):
        self.execute("GRANT SELECT ON events TO reader; ALTER TABLE events ADD lang text")
        self.install()
        self.execute("UPDATE events SET lang = 'new' WHERE id = 1")
        self.assert_stops("needs a list", f"{CHOICE},ssn", url=self.reader)
        self.assert_delivers("lang", url=self.reader)

    def test_unwritable_record_loses_no_value(self):
        self.execute("""CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
            CREATE EVENT TRIGGER refuse ON ddl_command_start WHEN TAG IN ('COMMENT') EXECUTE FUNCTION refuse();
            UPDATE events SET ssn = 'new' WHERE id = 1""")
        self.assert_stops("needs a list", CHOICE)
        self.assert_delivers("ssn")

    def test_recorded_omission_stays_wrong(self):
        record = self.record()
        [membership] = record["tables"]
        self.execute(f"COMMENT ON PUBLICATION slot_mail_kvwatch IS '{json.dumps({**record, 'omitted': {membership: [3]}})}'")
        self.assert_fails()
        self.follow_advice()
        self.assert_passes()

    def test_changes_after_a_load_use_its_rights(self):
        self.execute("CREATE ROLE wide; GRANT SELECT ON events TO wide")
        self.reload(CHOICE)
        tail = self.tail(self.reader, "--slot=mail")
        self.execute("UPDATE events SET body = 'x' WHERE id = 1")
        eventually(lambda: "events/1" in tail.line())
        self.execute("GRANT wide TO reader")
        self.list_columns(ALL, "--load=events")
        eventually(lambda: "ready" in tail.line())
        self.execute("UPDATE events SET ssn = 'new' WHERE id = 1")
        self.assertIn('"ssn":"new"', tail.line())

    def test_other_role_with_fixed_columns_needs_a_list(self):
        for grant, flags in [("SELECT(ssn)", []), ("SELECT", [f"{CHOICE},ssn"])]:
            self.execute(f"GRANT {grant} ON events TO reader")
            self.list_columns(ALL, "--load=events")
            self.assert_stops("needs a list", *flags, url=self.reader)
            self.run_printed(self.messages)
            self.assert_passes(*flags, url=self.reader)

        self.execute("ALTER TABLE events ADD lang text")
        self.install()
        self.execute("UPDATE events SET lang = 'en'")
        self.assert_passes(f"{CHOICE},ssn", url=self.reader)
        self.assertIn("--load public.events", self.refusal(url=self.reader))

    def test_printed_list_suits_grants_of_all_columns(self):
        self.reload(CHOICE)
        self.execute("GRANT SELECT(ssn) ON events TO reader")
        self.run_printed(self.refusal(url=self.reader))
        self.assert_passes(url=self.reader)

    def test_load_waits_for_the_listed_columns(self):
        self.reload(CHOICE)
        tail = self.tail(self.url, "--slot=mail", CHOICE)
        self.list_columns(f"{CHOICE},ssn", "--load=events")
        tail.says('hides column "ssn"')
        tail.terminate()
        self.assertEqual(summary(map(json.loads, tail.lines.queue)), ["start"])
        self.assertEqual(self.drain(CHOICE, status=1), [])
        self.assertEqual([line["row"]["ssn"] for line in self.drain(f"{CHOICE},ssn") if "row" in line], ["secret"] * 10)

    def test_load_waits_after_a_cleared_list(self):
        self.reload(CHOICE)
        self.list_columns(ALL, "--load=events")
        self.assertEqual(self.drain(CHOICE, status=1), [])
        self.assertIn("secret", str(self.drain()))

    def test_printed_list_lets_the_load_begin(self):
        self.order_load()
        self.drain(CHOICE, status=1)
        self.run_printed(self.messages)
        lines = self.drain(CHOICE)
        self.assertEqual(summary(lines)[-1], "ready")
        self.assertEqual({tuple(line["row"]) for line in lines if "row" in line}, {("id", "body")})

    def test_only_the_owner_clears_a_list(self):
        self.reload(CHOICE)
        self.assertIn("as role postgres", self.list_columns(ALL, url=self.reader, status=1))

    def test_printed_list_suits_a_renamed_table(self):
        self.reload(CHOICE)
        self.execute("ALTER TABLE events RENAME TO mails")
        self.run_printed(self.refusal("--columns=mails=body,ssn"))
        self.assert_passes("--columns=mails=body,ssn")

    def test_wider_consumer_stops(self):
        self.reload(CHOICE)
        self.execute("UPDATE events SET body = 'x'")
        self.assertNotIn('"secret"', self.refusal())
        self.run_printed(self.refusal())
        self.assertIn("secret", str(self.drain()))
        self.assertEqual(self.record()["lists"], {})

    def test_running_consumer_stops_at_a_grant(self):
        self.reload(CHOICE)
        tail = self.tail(self.reader, "--slot=mail")
        tail.line()
        self.execute("ALTER TABLE events ADD lang text; GRANT SELECT(lang) ON events TO reader; UPDATE events SET lang = 'en' WHERE id = 1")
        tail.says("waiting, because .*would show")
        self.assertTrue(tail.lines.empty())
        self.run_printed("".join(tail.messages))
        self.assertEqual(tail.json("row"), ({"id": 1, "body": "99", "lang": "en"},))

    def test_unlisted_columns_may_change(self):
        self.execute("CREATE TYPE mood AS ENUM('ok')")
        self.reload(CHOICE)
        for migration in [
            "ALTER TABLE events ADD secret mood DEFAULT 'ok'",
            "ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'",
            "ALTER TABLE events RENAME secret TO token",
            "ALTER TABLE events ALTER ssn TYPE integer USING 1, ALTER ssn DROP DEFAULT",
            "ALTER TABLE events DROP ssn",
        ]:
            self.execute(migration)
            self.probe()
            self.assert_passes(url=self.reader)

    def test_only_a_changed_list_needs_a_load(self):
        self.reload(CHOICE)
        for flags in [[], ["--table=events"], ["--columns=Events=ID, Body"]]:
            self.list_columns(*flags)
            self.assert_passes(CHOICE)
        self.order_load()
        self.assert_passes(CHOICE)
        for columns in ["body,ssn", "body", "*"]:
            self.assertIn("list of --columns", self.list_columns(f"--columns=events={columns}"))
            self.probe(status=1)
        self.follow_advice()
        self.assert_passes()

    def test_dropped_listed_column_needs_one_load(self):
        self.reload("--columns=events=body,ssn")
        self.execute("ALTER TABLE events DROP ssn")
        self.assert_fails(CHOICE)
        self.follow_advice()
        self.list_columns(CHOICE)
        self.assert_passes(CHOICE)

    def test_list_refuses_a_secret_under_its_name(self):
        self.reload(CHOICE)
        tail = self.tail(self.url, "--slot=mail", CHOICE)
        self.execute("ALTER TABLE events RENAME body TO old; ALTER TABLE events RENAME ssn TO body; UPDATE events SET old = 'x'")
        self.assertEqual(tail.wait(), 1)
        self.load("events")
        self.assertNotIn('"secret"', "".join(tail.lines.queue) + self.refusal(CHOICE))
        self.assertIn("--columns public.events=id,old --load", self.refusal(CHOICE))
        self.run_printed(self.refusal(CHOICE))
        self.assertNotIn("secret", str(self.drain("--columns=events=id,old")))

    def test_printed_list_keeps_a_renamed_column(self):
        for old, new, state in [("body", "text", ["--state"]), ("text", "title", [])]:
            self.kvwatch("remove", self.url, "--slot=mail")
            self.list_columns(f"--columns=events={old}", *state)
            self.drain(f"--columns=events={old}")
            tail = self.tail(self.url, "--slot=mail", f"--columns=events={old}")
            self.execute(f"ALTER TABLE events RENAME {old} TO {new}; UPDATE events SET {new} = 'new' WHERE id = 1")
            said = tail.says("waiting, because .*`")[0]
            tail.kill()
            self.assertRegex(said, f"the same --columns.* --columns public.events=id,{new}")
            self.run_printed(said)
            self.assertEqual(self.drain(f"--columns=events=id,{new}")[0]["row"], {"id": 1, new: "new"})
            self.probe()
            eventually(lambda: not self.slot("active"))

    def test_cleared_list_shows_the_whole_backlog(self):
        """The recipe of postgres-slots.md, for each of its three occasions."""
        occasions = [
            ("DROP body", "id"),
            ("DROP body, ADD text text", "text"),
            ("DROP CONSTRAINT docs_pkey, ADD PRIMARY KEY(body)", "body"),
        ]
        for (migration, after), has_state in itertools.product(occasions, [True, False]):
            self.kvwatch("remove", self.url, "--slot=mail")
            self.execute("DROP TABLE IF EXISTS docs; CREATE TABLE docs(id int PRIMARY KEY, body text, ssn text)")
            self.list_columns("--columns=docs=body", *["--state"] * has_state)
            self.drain("--columns=docs=body")
            self.execute(f"INSERT INTO docs VALUES(1, 'ada', 'secret'); ALTER TABLE docs {migration}")
            self.assert_stops("would show column")

            self.list_columns("--columns=docs=*")
            # For a new key, that `install` has ordered a load.
            lines = self.drain(status=int(has_state and "KEY" not in migration))
            self.assertEqual([line["row"] for line in lines if line["type"] == "put"], [{"id": 1, "body": "ada", "ssn": "secret"}])
            self.list_columns(f"--columns=docs={after}", *["--load=docs"] * has_state)
            self.assertNotIn("secret", str(self.drain(f"--columns=docs={after}")))
            self.probe()
            eventually(lambda: not self.slot("active"))

    def test_no_printed_list_has_a_reused_name(self):
        for listed, printed in [([], "id"), ([CHOICE], "id,old")]:
            self.reload(*listed)
            self.execute("ALTER TABLE events RENAME body TO old; ALTER TABLE events RENAME ssn TO body")
            self.assertIn(f"--columns public.events={printed} --load", self.refusal(f"{CHOICE},old"))
            self.execute("ALTER TABLE events RENAME body TO ssn; ALTER TABLE events RENAME old TO body")
        self.execute("ALTER TABLE events DROP body; ALTER TABLE events RENAME ssn TO body")
        self.follow_advice()
        self.assertIn("--columns public.events=id --load", self.refusal(CHOICE))

    def test_plain_slot_obeys_its_list(self):
        self.kvwatch("remove", self.url, "--slot=mail")
        self.list_columns(CHOICE)
        self.execute("UPDATE events SET body = 'new' WHERE id = 1")
        self.assert_stops('would show column "ssn"')
        self.assert_stops('hides column "body"', "--columns=events=id")
        self.assert_delivers("body", CHOICE)
        self.execute("ALTER TABLE events DROP body; ALTER TABLE events RENAME ssn TO body; INSERT INTO events VALUES(11)")
        self.assert_stops("taken a chosen name", CHOICE)
        self.run_printed(self.messages)
        self.assertEqual([line["row"] for line in self.drain("--columns=events=id")], [{"id": 11}])
        self.list_columns(ALL)
        self.assert_passes(CHOICE)

    def test_replaced_table_asks_for_its_list(self):
        self.reload(CHOICE)
        self.execute("CREATE TABLE copy (LIKE events INCLUDING INDEXES); DROP TABLE events; ALTER TABLE copy RENAME TO events")
        self.assertRegex(self.probe(status=1), "--table public.events`.* add --columns")
        self.assertRegex(self.list_columns(status=1), "--table public.events`.* add --columns")
        self.list_columns("--table=public.events", CHOICE)
        self.assertEqual(summary(self.drain(CHOICE))[-1], "ready")

    def test_printed_list_suits_the_shell(self):
        self.execute("""ALTER TABLE events ADD "It's $new" text""")
        choice = """--columns=events=It's $new"""
        self.drain(choice, status=1)
        self.run_printed(self.messages)
        self.assert_passes(choice)

    def test_mistaken_lists_are_refused(self):
        record = self.record()
        self.assertIn("check the spelling", self.list_columns("--columns=events=bdy", status=1))
        self.assertIn("one list", self.list_columns(CHOICE, "--columns=events=ssn", status=1))
        self.assertIn("as role postgres", self.list_columns(CHOICE, url=self.reader, status=1))
        for flags in [["--columns=body"], ["--columns=events=body:=old"], [CHOICE, "--sql"]]:
            self.list_columns(*flags, status=2)
        self.assertEqual(self.record(), record)
        self.kvwatch("status", self.url, "--slot=mail", CHOICE, status=2)


class RecentListTest(ListTest):
    programs = RECENT


class StoppedTest(Probed, OutdatedTest):
    def test_probe_says_why_the_consumer_stops(self):
        self.reload(CHOICE)
        self.flags = [self.reader, "--slot=mail"]
        self.listen()
        self.expect_idle()
        self.execute("ALTER TABLE events ADD lang text; GRANT SELECT(lang) ON events TO reader; UPDATE events SET lang = 'en'")
        self.expect("503 stopped", ready=0)
        self.probe()
        self.execute("REVOKE SELECT(lang) ON events FROM reader")
        self.expect_idle()


class RecentStoppedTest(StoppedTest):
    programs = RECENT


class RecentServerTest(OutdatedTest):
    programs = RECENT

    def test_stored_generated_column_passes(self):
        self.execute("ALTER TABLE events ADD words tsvector GENERATED ALWAYS AS (to_tsvector('simple', body)) STORED")
        self.reload()
        self.execute("UPDATE events SET body = 'new'")
        self.assert_passes()
