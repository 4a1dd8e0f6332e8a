"""`install --slot --load`, the migrations that call for it, and the progress of a load."""

import contextlib
import json
import os
import pty
import re
import shlex
import subprocess

from link import Link
from processes import KVWATCH, eventually
from slots import summary
from test_slot_load import LOAD, LoadTest

EVENTS = ["truncate events", *LOAD[1:-1]]
NOTES = ["truncate notes", "state notes/1", "state notes/2"]


class ReloadTest(LoadTest):
    def setUp(self):
        super().setUp()
        self.execute("CREATE TABLE notes(id integer PRIMARY KEY); INSERT INTO notes VALUES(1), (2)")
        self.order_load("events")

    def probe(self, status=0, url=None):
        return self.kvwatch("status", url or self.url, "--slot=mail", status=status)

    def follow_advice(self, status=0):
        """Runs the command that a failing `status` prints."""
        [advice] = re.findall("`kvwatch (.*)`", self.probe(status=1))
        return self.kvwatch(*shlex.split(advice.replace("URL", self.url)), status=status)


class OrderTest(ReloadTest):
    def test_only_the_named_tables_load(self):
        self.drain()
        self.load("notes")
        self.assertEqual((summary(self.drain()), self.messages, self.record()["version"]), ([*NOTES, "ready"], "", 4))
        self.execute("CREATE TABLE empty(id integer PRIMARY KEY)")
        self.load("empty", " Events", "public.events")
        self.assertNotIn("reset", self.install("notes"))
        self.assertEqual(summary(self.drain()), [*EVENTS, "truncate empty", "ready"])

    def test_orders_without_a_consumer_add_up(self):
        self.load("notes")
        self.load("events")
        self.assertEqual(summary(self.run_once("cat", "--max-rows=3")), [*LOAD[:4], *EVENTS, *NOTES, "ready"])

    def test_order_joins_an_open_load(self):
        run = self.hold_first_page()
        self.load("notes")
        self.assertEqual(self.finish(run), [*LOAD[:-1], *NOTES, "ready"])

    def test_order_replaces_a_written_request(self):
        # These changes fill the consumer's buffers, so it writes its next request before it reads the order.
        self.execute("UPDATE events SET body = repeat('x', 300000)")
        self.load("notes")
        self.assertEqual(summary(self.run_once("cat", "--max-rows=3"))[-4:], [*NOTES, "ready"])

    def test_kill_after_each_page_loses_no_table(self):
        self.drain()
        self.load("events")
        # A restart repeats two pages, so the first page with a new row ends the consumer.
        script = 'cd "$0"; touch seen; tee page | grep -o \'"key":"[^"]*\' > keys; cat page; ! grep -qvxFf seen keys || '
        script += "{ cat keys >> seen; kill -KILL $PPID; }"
        lines = []
        for attempt in range(100):
            if attempt == 2:
                self.load("notes")
            run = self.consume(script, "--once", "--max-rows=2")
            status = run.wait()
            lines += summary(map(json.loads, run.lines.queue))
            if status == 0:
                break
        self.assertEqual((status, list(dict.fromkeys(lines))), (0, [*EVENTS, *NOTES, "ready"]))
        self.assertGreaterEqual(attempt, 6)

    def test_later_whole_load_hastens_no_ready(self):
        self.execute("INSERT INTO notes SELECT generate_series(3, 9)")
        self.order_load("notes")
        self.load("events")
        self.run_once("! grep -q notes/9", "--max-rows=2", status=1)
        self.order_load()
        lines = summary(self.drain())
        self.assertIn("state events/10", lines[: lines.index("ready")])

    def test_first_page_shrinks_after_a_timeout(self):
        self.drain()
        self.load("events")
        run = self.consume('lines=$(cat); [ $(echo "$lines" | grep -c state) -le 5 ] || sleep 60; echo "$lines"', "--timeout=2s")
        lines = []
        while "ready" not in lines:
            lines += summary([json.loads(run.line())])
        self.assertEqual(list(dict.fromkeys(lines)), [*EVENTS, "ready"])

    def test_forged_cursor_truncates_nothing(self):
        self.drain()
        self.forge(json.dumps({"table": 0, "after": [], "is_partial": True, "queued": [self.execute("SELECT 'events'::regclass::int8")]}))
        self.advance_to_last_commit()
        self.assertEqual(summary(self.drain()), ["ready"])

    def test_the_printed_command_repairs_a_drop(self):
        self.load("notes")
        self.drain()
        self.execute("DROP TABLE notes")
        self.assertIn("The slot is repaired", self.follow_advice(status=1))
        self.assertEqual(summary(self.drain()), LOAD)
        self.probe()

    def test_the_printed_command_brings_a_replaced_table_back(self):
        self.load("notes")
        self.drain()
        self.execute("DROP TABLE events, notes; CREATE TABLE notes(id integer PRIMARY KEY); INSERT INTO notes VALUES(3)")
        self.follow_advice(status=1)
        self.assertEqual(summary(self.drain()), ["reset", "state notes/3", "ready"])
        self.probe()

    def test_some_slots_need_a_whole_load(self):
        self.assertIn("name it with --load", self.kvwatch("install", self.url, "--slot=mail", "--load=events", "--table=notes", status=1))
        self.execute("ALTER TABLE events RENAME TO mails")
        self.assertRegex(self.load("mails", status=1), "renamed table.*--state")
        self.load("notes")
        self.assertRegex(self.probe(status=1), "table mails .* --state`")
        self.execute("DROP TABLE notes")
        self.assertRegex(self.load("mails", status=1), "notes was dropped.*--state")
        self.kvwatch("remove", self.url, "--slot=mail")
        self.install("mails")
        self.assertIn("has no state", self.load("mails", status=1))
        self.assertEqual(self.record()["has_state"], False)


class DifferenceTest(ReloadTest):
    def setUp(self):
        super().setUp()
        self.execute("""CREATE TYPE mood AS ENUM('ok');
            CREATE TABLE "It's"(id integer PRIMARY KEY, n integer, name varchar(5), moods mood[]) PARTITION BY LIST(id)""")
        self.execute("".join(f"""CREATE TABLE p{nth} PARTITION OF "It's" FOR VALUES IN({nth});""" for nth in range(3)))
        self.order_load('"It\'s"')
        self.drain()

    def test_each_migration_names_its_reload(self):
        run = self.consume("cat")
        changes = ["ALTER n TYPE text", "RENAME n TO o", "DROP name", "DETACH PARTITION p0"]
        migrations = [*(f'ALTER TABLE "It\'s" {change}' for change in changes), "DROP TABLE p1", "ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'"]
        for count, migration in enumerate(migrations, 1):
            self.execute(migration)
            self.assertNotIn("reset", self.install())
            [advice] = re.findall("differs from its load.*`kvwatch (.*)`", self.probe(status=1))
            eventually(lambda count=count, advice=advice: "".join(run.messages).count(advice) == count)
            self.kvwatch(*shlex.split(advice.replace("URL", self.url)))
            self.assertEqual(summary(json.loads(run.line()) for _ in range(2)), ["truncate It's", "ready"])
            self.assertNotIn("differs", self.probe())

    def test_another_tables_load_hides_no_difference(self):
        self.execute("ALTER TABLE events ADD later text DEFAULT 'x'")
        self.load("notes")
        self.kvwatch("remove", self.url, "--slot=mail", "--table=notes")
        self.assertIn("--load public.events", self.probe(status=1))

    def test_probe_warns_only_of_its_own_slot(self):
        self.kvwatch("install", self.url, "--slot=other", "--table=notes", "--state")
        self.execute("ALTER TABLE notes ADD later text DEFAULT 'x'")
        self.assertNotIn("differs", self.probe())
        self.assertIn("--slot other --load public.notes", self.kvwatch("status", self.url))

    def test_partition_is_loaded_by_its_parent(self):
        self.assertIn("load that table", self.load("p1", status=1))

    def test_upkeep_and_new_partitions_are_silent(self):
        self.execute("VACUUM FULL ANALYZE events, pg_attribute, pg_inherits")
        self.execute("VACUUM FREEZE")
        self.execute("CLUSTER events USING events_pkey")
        self.install()
        self.execute("""REINDEX TABLE events; CREATE INDEX ON events(body); GRANT SELECT(id) ON events TO public;
            ALTER TABLE "It's" ALTER name TYPE varchar(9), ALTER n SET DEFAULT 1, ALTER n SET NOT NULL; ALTER TYPE mood ADD VALUE 'new';
            CREATE TABLE rest PARTITION OF "It's" DEFAULT""")
        self.probe()
        self.assertEqual((self.drain(), self.messages), ([], ""))

    def test_empty_column_hides_no_other_difference(self):
        self.execute("""ALTER TABLE "It's" ADD later text; DROP TABLE p1""")
        self.assertIn("a partition that is gone", self.probe(status=1))

    def test_default_in_a_partition_needs_a_load(self):
        self.execute("""INSERT INTO "It's" VALUES(1)""")
        for nth, (default, cause) in enumerate([("1", 'column "c0"'), ("random()", "rewritten")]):
            self.execute(f"""ALTER TABLE "It's" ADD c{nth} float DEFAULT {default}""")
            self.assertIn(cause, self.probe(status=1))
            self.load('"It\'s"')

    def test_earlier_record_is_silent(self):
        record = json.dumps({name: value for name, value in self.record().items() if name not in ("fingerprints", "has_state")} | {"version": 2})
        self.execute(f"COMMENT ON PUBLICATION slot_mail_kvwatch IS $${record}$$; ALTER TABLE events DROP body")
        self.load("notes")
        self.assertEqual((summary(self.drain()), self.messages), ([*NOTES, "ready"], ""))


class CostTest(ReloadTest):
    def on_terminal(self, *flags):
        ours, theirs = pty.openpty()
        self.addCleanup(os.close, ours)
        subprocess.run([KVWATCH, "run", self.url, "--slot=mail", "--once", "--max-rows=4", *flags, "--", "true"], stderr=theirs, check=True)
        os.close(theirs)
        shown = b""
        with contextlib.suppress(OSError):
            while chunk := os.read(ours, 4096):
                shown += chunk
        return shown.decode()

    def test_terminal_gets_a_bar(self):
        self.execute("ANALYZE events")
        self.assertRegex(self.on_terminal(), r"\revents \[#{8} {12}\] 4 of about 10 rows")
        self.order_load()
        self.assertEqual(self.on_terminal("--quiet"), "")

    def test_log_gets_a_line(self):
        self.execute("INSERT INTO events SELECT generate_series(11, 1000); ANALYZE events")
        self.drain()
        self.order_load()
        self.consume("sleep 1", "--max-rows=2").says(r"loading table events: \d+ of about 1000 rows")

    def test_quick_command_gets_no_larger_runs(self):
        self.execute("INSERT INTO events SELECT generate_series(11, 30500)")
        self.drain()
        self.order_load()
        self.assertEqual(self.run_once("grep -c state"), [1000] * 30 + [500])

    def test_cron_loads_past_a_rate_limit(self):
        self.execute("INSERT INTO events SELECT generate_series(11, 15000)")
        self.drain()
        self.order_load()
        keys = set()
        for attempt in range(20):
            run = self.consume(f'cd "$0"; echo >> runs{attempt}; [ $(wc -l < runs{attempt}) -le 5 ] || exit 75; cat', "--once")
            status = run.wait()
            keys.update(re.findall(r"events/\d+", "".join(run.lines.queue)))
            if status == 0:
                break
        self.assertEqual((status, len(keys)), (0, 15000))

    def test_slow_command_keeps_small_pages(self):
        self.execute("INSERT INTO events SELECT generate_series(11, 3500)")
        self.drain()
        self.order_load()
        self.assertEqual(len({line["revision"] for line in self.run_once("sleep 0.3; tail -n 1")}), 4)

    def test_backlog_reads_all_rights_at_once(self):
        names = [f"t{nth}" for nth in range(150)]
        self.execute("".join(f"CREATE TABLE {name}(id serial PRIMARY KEY);" for name in names))
        self.kvwatch("remove", self.url, "--slot=mail")
        self.install(*names)
        self.execute("".join(f"BEGIN; INSERT INTO {name} DEFAULT VALUES; COMMIT;" for name in names))
        link = Link(f"127.0.0.1:{self.cluster.port}")
        self.addCleanup(link.stop)
        self.assertEqual(len(self.drain(url=f"postgres://postgres@{link.address}/postgres")), 150)
        # The check of each second adds a few.
        self.assertLess(len(link.requests), 150)
        print(f"{len(link.requests)} requests")
