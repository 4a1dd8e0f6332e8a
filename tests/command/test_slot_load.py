"""`install --slot --state`: the pages of a load, and their dangers."""

import json

import psycopg
from processes import eventually
from slots import HELD, LARGE, SlotTest, peak_mebibytes, summary

LOAD = ["reset", *(f"state events/{key}" for key in range(1, 11)), "ready"]
EMIT = "(SELECT oid::regprocedure FROM pg_proc WHERE proname = 'pg_logical_emit_message' AND proargtypes[2] = 'text'::regtype)"


class LoadTest(SlotTest):
    def setUp(self):
        super().setUp()
        self.execute("INSERT INTO events SELECT i, 100 - i FROM generate_series(1, 10) i")

    def run_once(self, script, *flags, status=0):
        """Returns the lines that a script has printed."""
        run = self.consume(script, "--once", *flags)
        self.assertEqual(run.wait(), status, run.messages)
        return [json.loads(line) for line in run.lines.queue]

    def hold_first_page(self, *flags):
        run = self.consume(HELD, "--max-rows=3", "--once", *flags)
        self.addCleanup((self.directory / "go").touch)
        eventually(lambda: not run.lines.empty())
        return run

    def finish(self, run, status=0):
        (self.directory / "go").touch()
        self.assertEqual(run.wait(), status, run.messages)
        return summary(map(json.loads, run.lines.queue))

    def until_ready(self, process):
        lines = []
        while "ready" not in lines:
            lines += summary([json.loads(process.line())])
        return lines[lines.index("reset") :]

    def advance_to_last_commit(self):
        """Leaves the slot at the start of that commit, where a consumer resumes a load."""
        eventually(lambda: not self.slot("active"))
        begin = self.execute("""SELECT data FROM pg_logical_slot_peek_binary_changes('mail', NULL, NULL, 'proto_version', '1',
            'publication_names', 'slot_mail_kvwatch', 'messages', 'true') WHERE get_byte(data, 0) = ascii('B') ORDER BY data DESC""")
        self.execute(f"SELECT pg_replication_slot_advance('mail', '0/0'::pg_lsn + {int.from_bytes(begin[1:9])})")

    def forge(self, content):
        self.execute(f"SELECT pg_logical_emit_message(true, 'slot_mail_kvwatch', '{content}')")


class PageTest(LoadTest):
    def test_each_order_gives_one_load(self):
        for _ in range(2):
            self.order_load("events")
            self.assertEqual(summary(self.run_once("cat", "--max-rows=3")), LOAD)
            self.assertEqual(self.drain(), [])

    def test_changes_flow_between_pages(self):
        self.order_load("events")
        run = self.hold_first_page()
        self.execute("DELETE FROM events WHERE id = 1")
        self.assertEqual(self.finish(run), [*LOAD[:4], "delete events/1", *LOAD[4:]])

    def test_kill_repeats_at_most_two_pages(self):
        self.order_load("events")
        self.run_once("if grep -q events/10; then kill -KILL $PPID; fi", "--max-rows=2", status=-9)
        self.assertEqual(summary(self.drain()), LOAD[7:])

    def test_load_holds_back_no_log(self):
        self.execute("INSERT INTO events SELECT generate_series(11, 100000)")
        self.order_load("events")
        end = self.execute("SELECT pg_switch_wal()::text")
        self.consume("true", "--max-rows=1")
        eventually(lambda: self.execute("CHECKPOINT") or self.slot(f"restart_lsn > '{end}'"))

    def test_large_rows_need_little_memory(self):
        self.order_load("events")
        run = self.consume("tail -n 1 | cut -c -15")
        eventually(lambda: "ready" in run.line())
        before = peak_mebibytes(run)
        self.execute("CREATE TABLE large AS SELECT id, repeat('x', 100000) FROM generate_series(1, 300) id; ALTER TABLE large ADD PRIMARY KEY(id)")
        self.order_load("large")
        eventually(lambda: "ready" in run.line())
        self.assertLess(peak_mebibytes(run) - before, 28)

    def test_page_shrinks_after_a_timeout(self):
        self.order_load("events")
        run = self.consume('lines=$(cat); [ $(echo "$lines" | grep -c state) -le 5 ] || sleep 60; echo "$lines"', "--timeout=2s")
        self.assertEqual(list(dict.fromkeys(self.until_ready(run))), LOAD)
        self.assertNotIn("on the transaction", "".join(run.messages))

    def test_refused_row_is_set_aside(self):
        self.order_load("events")
        dead = self.directory / "dead"
        lines = self.run_once('lines=$(cat); case $lines in *events/4*) exit 65; esac; echo "$lines"', f"--dead-letters={dead}")
        self.assertEqual((summary(lines), summary([json.loads(dead.read_text())])), (LOAD[:4] + LOAD[5:], [LOAD[4]]))

    def test_pages_spell_and_hide_as_changes_do(self):
        self.execute("""CREATE EXTENSION citext; CREATE DOMAIN tiny AS int2; CREATE TYPE mood AS ENUM('ok'); CREATE SCHEMA "A b";
            CREATE TABLE "A b".t(a tiny, b citext, c bool, d bytea, e float8, f mood, g timestamptz, h jsonb, i int[], "j""k" numeric,
                span interval, secret text, twice integer GENERATED ALWAYS AS (a * 2) STORED, PRIMARY KEY(b, a));
            CREATE ROLE reader LOGIN REPLICATION PASSWORD 'x'; ALTER ROLE reader SET DateStyle = German; GRANT USAGE ON SCHEMA "A b" TO reader;
            GRANT SELECT(a, b, c, d, e, f, g, h, i, "j""k", span, twice) ON "A b".t TO reader""")
        self.install('"A b".t')
        self.execute("""INSERT INTO "A b".t SELECT a, b, true, '\\x00ff', 0.1, 'ok', now(), '{"a": 1}', '{1}', 1.50, '1 day', 'secret'
            FROM unnest(ARRAY['a', 'B', 'c''); --', 'D\\', 'é']) b, generate_series(9, 10) a ORDER BY b::citext, a""")
        self.kvwatch("install", self.url, "--slot=mail", "--state", '--columns="A b".t=c,d,e,f,g,h,i,j"k,span')
        self.url = self.cluster.url("reader:x")
        lines = self.run_once("cat", "--max-rows=1")
        puts, states = ([(line["key"], line["row"]) for line in lines if line["type"] == kind] for kind in ["put", "state"])
        self.assertEqual((states, len(states), "secret" in str(lines)), (puts, 10, False))

    def test_states_have_only_the_chosen_columns(self):
        self.execute(f"ALTER TABLE events ADD secret text DEFAULT 'secret'; UPDATE events SET body = {LARGE}")
        self.kvwatch("install", self.url, "--slot=mail", "--state", "--columns=events=body")
        self.execute("UPDATE events SET secret = 'other' WHERE id = 1")
        columns = [list(line["row"]) for line in self.drain("--columns=events=body") if line["type"] == "state"]
        self.assertEqual(columns, [["id", "body"]] * 11)

    def test_pages_have_only_the_published_rows(self):
        self.install()
        self.execute("ALTER PUBLICATION slot_mail_kvwatch SET TABLE events WHERE (id < 3)")
        self.order_load()
        self.assertEqual(summary(self.drain()), [*LOAD[:3], "ready"])

    def test_page_ends_early_when_rows_grow(self):
        self.execute("INSERT INTO events SELECT i, repeat('x', 1 << 20) FROM generate_series(11, 14) i")
        self.order_load("events")
        self.assertEqual(self.run_once("grep -c xxx || true")[:2], [2, 2])

    def test_plain_slot_adds_no_state(self):
        self.execute(f"UPDATE events SET body = {LARGE}")
        self.install()
        self.execute("UPDATE events SET id = id WHERE id = 1")
        self.assertEqual(summary(self.drain()), ["put events/1"])

    def test_unchanged_values_follow_as_states(self):
        self.execute(f"UPDATE events SET body = {LARGE}")
        self.order_load("events")
        self.drain()
        self.execute("UPDATE events SET id = -id WHERE id < 3; DELETE FROM events WHERE id = -2")
        lines = self.drain()
        self.assertEqual([line.get("id", "-")[-1] for line in lines], ["0", "1", "-", "2", "3", "4"])
        self.assertEqual((summary(lines)[2], len(lines[2]["row"]["body"])), ("state events/-1", 16000))


class DangerTest(LoadTest):
    def test_forged_requests_change_nothing(self):
        self.order_load("events")
        table, index = (self.execute(f"SELECT '{name}'::regclass::int8") for name in ["events", "events_pkey"])
        run = self.hold_first_page()
        contents = ["", "{", *(json.dumps({"table": oid, "index": index, "after": [list(b"9")]}) for oid in [table, 1260])]
        for content in contents:
            self.forge(content)
        self.assertEqual(self.finish(run), LOAD)
        for content in contents:
            self.forge(content)
            self.assertEqual(self.drain(), [])

    def test_forged_cursor_replaces_no_pending_request(self):
        self.order_load("events")
        run = self.hold_first_page()
        # These changes fill the consumer's buffers. It writes its next request before it reads the forged one.
        self.execute("UPDATE events SET body = repeat('x', 300000)")
        self.forge(json.dumps({"table": 1 << 31, "after": []}))
        self.assertEqual([line for line in self.finish(run) if not line.startswith("put")], LOAD)

    def test_damaged_cursor_skips_no_row(self):
        self.order_load("events")
        table, index = (self.execute(f"SELECT '{name}'::regclass::int8") for name in ["events", "events_pkey"])
        cursors = [(table, [b"nine"]), (table, [b"9'"]), (table, [b"\xff\0"]), (table, [b"9", b"9"]), (1260, [b"9"])]
        for content in ["{", *(json.dumps({"table": oid, "index": index, "after": list(map(list, key))}) for oid, key in cursors)]:
            self.forge(content)
            self.advance_to_last_commit()
            self.assertEqual(summary(self.drain()), LOAD[1:], content)

    def test_crash_undoes_no_loaded_row(self):
        self.configure("wal_writer_delay", "10s")
        self.order_load("events")
        with psycopg.connect(self.url) as writer:
            # The lock puts this commit between the request and its page.
            writer.execute("SET synchronous_commit = off; LOCK events; INSERT INTO events VALUES(11)")
            run = self.consume("cat")
            run.says("another session has locked")
        self.assertIn("state events/11", self.until_ready(run))
        self.cluster.control("stop", "--mode=immediate")
        self.cluster.start()
        self.assertEqual(self.execute("SELECT max(id) FROM events"), 11)

    def test_revoked_function_is_named(self):
        self.execute("""CREATE ROLE app LOGIN REPLICATION PASSWORD 'x'; GRANT CREATE ON DATABASE postgres TO app;
            ALTER TABLE events OWNER TO app""")
        self.url = self.cluster.url("app:x")
        self.order_load("events")
        self.cluster.sql(f"REVOKE EXECUTE ON FUNCTION {self.execute(f'SELECT {EMIT}::text')} FROM PUBLIC")
        self.assertIn("GRANT EXECUTE", self.order_load(status=1))
        run = self.consume("cat", "--max-rows=3")
        self.cluster.sql(run.says("`(GRANT EXECUTE.*)`")[1])
        self.assertEqual(self.until_ready(run), LOAD)

    def test_new_key_starts_its_table_again(self):
        self.order_load("events")
        run = self.hold_first_page()
        self.execute("ALTER TABLE events DROP CONSTRAINT events_pkey, ALTER body TYPE integer USING -id, ADD PRIMARY KEY(body)")
        self.assertEqual(self.finish(run, status=1)[4:-1], [f"state events/{key}" for key in range(-10, 0)])
        run.says("another name or key")

    def test_only_a_wrong_copy_is_loaded_again(self):
        self.execute("CREATE TABLE notes(id integer PRIMARY KEY)")
        self.order_load("events", "notes")
        self.execute("ALTER TABLE events ALTER id TYPE bigint, ADD later text; ALTER TABLE events RENAME id TO number")
        self.assertNotIn("reset", self.install())
        self.execute("ALTER TABLE events RENAME TO mails")
        self.kvwatch("remove", self.url, "--slot=mail", "--table=notes")
        self.drain(status=1)
        self.assertIn("another name or key", self.messages)
        self.assertIn("a reset and all rows", self.install("mails"))
        self.assertEqual((len(self.drain()), self.messages), (len(LOAD), ""))
        for change in ["PUBLICATION slot_mail_kvwatch SET(publish_via_partition_root)", "TABLE mails ALTER number TYPE numeric(9, 2)"]:
            self.execute(f"ALTER {change}")
            self.assertIn("a reset and all rows", self.install("mails"))

    def test_removed_table_is_passed_over(self):
        self.execute("CREATE TABLE notes(id integer PRIMARY KEY); INSERT INTO notes VALUES(1)")
        self.order_load("events", "notes")
        run = self.hold_first_page()
        self.kvwatch("remove", self.url, "--slot=mail", "--table=events")
        self.assertEqual(self.finish(run)[4:], ["state notes/1", "ready"])

    def test_restart_passes_over_a_removed_table(self):
        self.execute("CREATE TABLE notes(id integer PRIMARY KEY); INSERT INTO notes VALUES(1)")
        self.order_load("events", "notes")
        self.run_once("! grep -q events/10", "--max-rows=2", status=1)
        self.kvwatch("remove", self.url, "--slot=mail", "--table=events")
        self.assertEqual(summary(self.drain()), ["state notes/1", "ready"])

    def test_page_waits_for_a_migration(self):
        self.order_load("events")
        run = self.hold_first_page()
        with psycopg.connect(self.url) as migration:
            migration.execute("LOCK events NOWAIT; ALTER TABLE events ADD rewritten float DEFAULT random()")
            (self.directory / "go").touch()
            run.says("another session has locked")
        self.assertEqual(self.finish(run, status=1), LOAD)

    def test_table_without_a_key_is_refused(self):
        self.execute("CREATE TABLE log(text text); ALTER TABLE log REPLICA IDENTITY FULL")
        self.assertIn("has no key", self.order_load("log", status=1))
        self.order_load("events")
        self.assertIn("has no key", self.install("log", status=1))
        self.assertEqual(summary(self.drain()), LOAD)

    def test_installed_keyless_table_prevents_a_state(self):
        self.execute("CREATE TABLE log(text text); ALTER TABLE log REPLICA IDENTITY FULL")
        self.install("log")
        self.assertIn("has no key", self.order_load(status=1))
        self.assertEqual(self.drain(), [])

    def test_running_consumer_misses_no_first_load(self):
        self.install()
        self.assertEqual(self.record()["has_state"], False)
        run = self.consume("cat")
        run.says("watching")
        self.order_load()
        self.assertEqual((self.until_ready(run), self.record()["has_state"]), (LOAD, True))

    def test_later_install_keeps_the_state(self):
        self.order_load("events")
        self.install()
        self.assertEqual(summary(self.drain()), LOAD)
        self.execute("CREATE TABLE notes(id integer PRIMARY KEY); INSERT INTO notes VALUES(1)")
        self.assertIn("a reset and all rows", self.install("notes"))
        self.assertEqual(summary(self.drain()), [*LOAD[:-1], "state notes/1", "ready"])
