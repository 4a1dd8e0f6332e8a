"""`kvwatch run --incremental` and `--once`."""

import contextlib
import json
import random
import resource
import shutil
import signal
import sqlite3
import subprocess

from cluster import Cluster
from processes import KVWATCH, LIMIT, CommandTest, eventually
from test_run import STEPPED, RunTest

# Prints its input as one line.
PRINT = "tr '\\n' '\\t'; echo"


def summary(line):
    changes = map(json.loads, line.strip().split("\t"))
    return [f"{change['type']} {change.get('key', '').removeprefix('settings/')}".strip() for change in changes]


class OnceTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.enterContext(contextlib.chdir(self.directory))
        self.position = self.directory / "job"
        self.ledger = self.directory / "job-kvwatch-ledger"
        self.source = [self.file, "--table", "settings"]

    def install(self):
        self.kvwatch("install", *self.source)

    def fill(self, rows):
        self.sql(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < ?) INSERT INTO settings SELECT 'k' || i, i FROM n",
            rows,
        )

    def once(self, *flags, then="true", status=0):
        """Returns the input of each run."""
        line = [KVWATCH, "run", *self.source, "--once", *flags, "--", "sh", "-c", f"{PRINT}; {then}"]
        done = subprocess.run(line, capture_output=True, text=True, timeout=LIMIT, check=False)
        self.messages = done.stderr
        self.assertEqual(done.returncode, status, done.stderr)
        return [summary(run) for run in done.stdout.splitlines()]

    def incremental(self, *flags, **options):
        return self.once("--incremental", "--position", self.position, *flags, **options)


class CatchUpTest(OnceTest):
    def test_once_exits_with_the_commands_status(self):
        self.install()
        flags = ["--position", self.position, "--settle", "1h"]
        self.assertEqual(self.once(*flags), [])
        self.set("a", 1)
        self.assertEqual(self.once(*flags, then="exit 7", status=7), [["put a"]])
        self.assertEqual(self.once(*flags, then="kill -KILL $$", status=137), [["put a"]])
        self.set("b", 1)
        self.assertEqual(self.once(*flags), [["put a", "put b"]])
        self.assertEqual(self.once(*flags), [])

    def test_once_without_a_position_runs_once(self):
        self.set("a", 1)
        self.assertEqual(self.once(), [["reset"]])
        self.assertEqual(self.once("--state"), [["reset", "state a", "ready"]])
        self.assertEqual(self.once("--whole-state"), [["reset", "state a", "ready"]])

    def test_an_unfinished_once_reports_no_success(self):
        self.once("--timeout", "1s", then="exec sleep 600", status=124)
        self.once(then="kill -TERM $PPID; exec sleep 600", status=1)
        self.assertIn("stopped before", self.messages)

    def test_once_catches_up_with_a_server(self):
        self.install()
        self.source = [self.serve(*self.source).url]
        self.assertEqual(self.incremental(), [["reset", "ready"]])
        observer = self.tail(*self.source)
        self.set("a", 1)
        observer.line()
        self.assertEqual(self.incremental(), [["put a"]])

    def test_once_waits_for_a_servers_barrier(self):
        # Without triggers, the server learns of a commit only with its next poll.
        url = self.serve(*self.source).url
        self.source = [url]
        self.incremental()
        for name in "abcde":
            self.set(name, 1)
            self.assertEqual(self.incremental(), [[f"put {name}"]])
        for name in "abcde":
            self.set(name, 2)
            self.assertEqual(self.kvwatch("tail", url, "--table=settings", "--where=value=2", "--once").count(f"settings/{name}"), 1)

    def test_once_warns_if_it_cannot_resume(self):
        self.install()
        self.once("--position", self.position, "--where", "value=1")
        self.assertRegex(self.messages, "warning: .*reset.*--incremental")
        for flags in [["--where", "value=1", "--state"], []]:
            self.once("--position", self.position, *flags)
            self.assertNotIn("warning", self.messages)

    def test_once_reads_a_silent_etcd_again(self):
        port, etcdctl = self.etcd()
        self.source = [f"etcd://127.0.0.1:{port}", "--prefix", "settings/"]
        self.assertEqual(self.incremental(), [["reset", "ready"]])
        etcdctl("put", "settings/a", "1")
        etcdctl("put", "other", "1")
        self.assertEqual(self.incremental(), [["put a"]])
        # A newer etcd reports the revision of the other key, and needs no comparison.
        self.assertNotIn("the next start prints them", self.messages)

    def test_once_fails_on_a_stale_source(self):
        self.install()
        self.assertEqual(self.incremental(), [["reset", "ready"]])
        step = [KVWATCH, "run", *self.source, "--incremental", "--position", self.position, "--once", "--", "cat"]
        self.assertIn("cannot catch up", self.kvwatch("migrate", self.file, "--", *step, status=1))
        server = self.serve(*self.source)
        self.sql("ALTER TABLE settings RENAME TO other")
        server.says("stale")
        self.source = [server.url]
        self.assertEqual(self.once("--state", status=1), [])


class DifferenceTest(OnceTest):
    def check_restart(self, *flags, owner=""):
        self.sql("INSERT INTO settings VALUES('a', 1), ('b', 1), ('c', 1)")
        self.assertEqual(len(self.incremental(*flags)[0]), 5)
        self.assertEqual(self.incremental(*flags), [])
        self.sql("DELETE FROM settings WHERE name = 'a'")
        self.set("b", 1)
        self.set("d", 1)
        self.assertEqual(self.incremental(*flags, "--commits"), [[f"delete {owner}a", f"put {owner}d", "commit"]])

    def test_restart_without_triggers_passes_the_difference(self):
        self.check_restart()

    def test_restart_with_columns_passes_the_difference(self):
        self.install()
        self.check_restart("--columns", "settings=name")

    def test_restart_with_a_key_passes_the_difference(self):
        self.install()
        self.check_restart("--key", "settings=value", owner="1,")

    def test_restart_with_triggers_resumes_without_comparing(self):
        self.install()
        self.incremental()
        self.set("a", 1)
        self.assertEqual(self.incremental(), [["put a"]])
        self.assertNotIn("comparing", self.messages)

    def test_other_tables_give_their_difference(self):
        self.install()
        self.kvwatch("install", self.file, "--table", "users")
        self.set("a", 1)
        self.sql("INSERT INTO users VALUES(1, 'ann', '')")
        self.incremental()
        self.assertEqual(self.incremental("--table", "users"), [["put users/1"]])
        self.assertEqual(self.incremental(), [["delete users/1"]])

    def test_a_failed_run_repeats_reverted_rows(self):
        self.set("a", 1)
        self.incremental()
        self.set("a", 2)
        self.set("b", 2)
        self.incremental(then="exit 3", status=3)
        self.set("a", 1)
        self.sql("DELETE FROM settings WHERE name = 'b'")
        self.assertEqual(self.incremental(), [["delete b", "put a"]])

    def test_no_delete_passes_its_own_tables_children(self):
        self.sql("CREATE TABLE nodes(id integer PRIMARY KEY, parent integer REFERENCES Nodes)")
        self.sql("INSERT INTO nodes VALUES(1, 2), (2, NULL), (3, NULL)")
        self.source = [self.file, "--table", "nodes"]
        self.incremental()
        self.sql("UPDATE nodes SET parent = 3 WHERE id = 1")
        self.sql("DELETE FROM nodes WHERE id = 2")
        self.assertEqual(self.incremental(), [["put nodes/1", "delete nodes/2"]])

    def test_deletes_come_first_across_runs(self):
        self.sql("INSERT INTO settings VALUES('y', 1), ('z', 1)")
        self.incremental()
        self.sql("DELETE FROM settings")
        self.fill(2500)
        runs = self.incremental()
        self.assertEqual((runs[0][:3], len(runs)), (["delete y", "delete z", "put k1"], 2))

    def test_tables_keep_their_order_in_a_difference(self):
        self.sql("INSERT INTO users VALUES(1, 'ann', '')")
        self.incremental("--table=users")
        self.sql("DELETE FROM users")
        self.set("a", 1)
        self.assertEqual(self.incremental("--table=users"), [["put a", "delete users/1"]])

    def test_max_rows_limits_states_and_transactions(self):
        self.install()
        self.fill(25)
        flags = ["--max-rows", "10", "--commits"]
        self.assertEqual([len(run) for run in self.incremental(*flags)], [12, 11, 6])
        self.sql("DELETE FROM settings")
        self.assertEqual([(len(run), run[-1]) for run in self.incremental(*flags)], [(11, "commit"), (11, "commit"), (6, "commit")])

    def test_a_failed_reset_returns_with_deletions(self):
        self.set("a", 1)
        self.incremental(then="exit 3", status=3)
        self.sql("UPDATE settings SET name = 'b'")
        self.assertEqual(self.incremental(), [["reset", "delete a", "state b", "ready"]])

    def test_the_first_load_resumes_after_a_kill(self):
        self.install()
        self.fill(2500)
        first, _ = self.incremental(then="[ -e seen ] && kill -KILL $PPID; touch seen", status=-signal.SIGKILL)
        self.assertEqual((first[0], len(first)), ("reset", 1001))
        rest = [line for run in self.incremental() for line in run]
        self.assertEqual(first + rest, ["reset", *sorted(f"state k{row + 1}" for row in range(2500)), "ready"])

    def test_runs_shrink_until_they_meet_the_timeout(self):
        self.fill(600)
        script = 'cat > input; [ "$(wc -l < input)" -lt 400 ] || exec sleep 600; cat input'
        flags = ["--incremental", "--position", self.position, "--timeout", "1s"]
        run = self.start(KVWATCH, "run", *self.source, *flags, "--", "sh", "-c", script)
        keys = set()
        while (line := run.json("type", "key"))[0] != "ready":
            keys.add(line[1])
        self.assertEqual(len(keys - {None}), 600)
        run.says("exceeded --timeout")
        run.terminate()

    def test_a_transaction_splits_after_a_timeout(self):
        self.install()
        self.incremental()
        self.fill(600)
        script = 'cat > input; [ "$(wc -l < input)" -lt 400 ] || exec sleep 600; cat input'
        flags = ["--incremental", "--position", self.position, "--timeout", "1s", "--commits"]
        run = self.start(KVWATCH, "run", *self.source, *flags, "--", "sh", "-c", script)
        keys = set()
        while (line := run.json("type", "key"))[0] != "commit":
            keys.add(line[1])
        self.assertEqual(len(keys), 600)
        run.terminate()

    def test_a_large_transaction_stays_whole(self):
        self.install()
        self.incremental()
        self.fill(2500)
        self.assertEqual([len(run) for run in self.incremental()], [2500])

    def accept_unless(self, condition, *flags):
        """Starts a command that fails under a condition on its file `input`, and prints it otherwise."""
        script = f"cat > input; ! {{ {condition}; }} && cat input"
        return self.start(KVWATCH, "run", *self.source, "--incremental", "--position", self.position, *flags, "--", "sh", "-c", script)

    def test_a_transaction_splits_after_a_failure(self):
        self.install()
        self.incremental()
        self.fill(3000)
        run = self.accept_unless('[ "$(wc -l < input)" -gt 1200 ]', "--commits")
        lines = []
        while (line := run.json("type", "partial")) != ("commit", None):
            lines.append(line)
        self.assertEqual(lines.count(("put", None)), 3000)
        self.assertIn(("commit", True), lines)

    def test_a_corrected_row_blocks_nothing(self):
        self.install()
        self.incremental()
        self.set("a", "bad")
        run = self.accept_unless("grep -q bad input")
        run.says("failed")
        for name in "bca":
            self.set(name, "good")
        self.assertEqual([run.json("key")[0][-1] for _ in range(4)], list("abca"))
        run.says("skipping a change of settings/a")

    def test_a_corrected_row_blocks_no_first_load(self):
        self.install()
        self.set("a", "bad")
        run = self.accept_unless("grep -q bad input", "--max-rows=1")
        run.says("failed")
        self.set("a", "good")
        self.assertEqual([run.json("type")[0] for _ in range(4)], ["reset", "state", "state", "ready"])

    def test_a_split_transaction_comes_whole_again(self):
        self.install()
        self.incremental()
        self.fill(2)
        (self.directory / "down").touch()
        run = self.accept_unless('[ -e down ] || [ "$(wc -l < input)" -ne 2 ]', "--max-rows=2")
        run.says("failed.* on settings/k1")
        (self.directory / "down").unlink()
        self.assertEqual([run.json("key")[0] for _ in range(2)], ["settings/k1", "settings/k2"])

    def test_one_refusal_renews_a_difference(self):
        self.install()
        self.fill(500)
        self.sql("UPDATE settings SET value = 'bad' WHERE value % 10 = 1")
        run = self.accept_unless("grep -q bad input", "--max-rows=16")
        run.says("failed")
        self.sql("UPDATE settings SET value = 'good' WHERE value = 'bad'")
        self.assertEqual(len(set(iter(lambda: run.json("type", "key"), ("ready", None))) - {("reset", None)}), 500)
        self.assertEqual("".join(run.messages).count("skipping"), 1)

    def test_an_outage_drops_no_change(self):
        self.install()
        self.incremental()
        (self.directory / "down").touch()
        self.set("a", 0)
        run = self.accept_unless("[ -e down ]", "--max-rows=1")
        for value in range(1, 4):
            run.says(f"(?s)(failed.*?){{{value + 4}}}")
            self.set("a", value)
        self.set("end", "end")
        (self.directory / "down").unlink()
        values = list(iter(lambda: run.json("row")[0]["value"], "end"))
        self.assertEqual(values[-4:], [0, 1, 2, 3])

    def test_no_trial_deletes_a_parent_early(self):
        self.sql("CREATE TABLE nodes(id integer PRIMARY KEY, parent integer REFERENCES nodes)")
        self.sql("INSERT INTO nodes VALUES(1, 2), (2, NULL), (3, NULL)")
        self.source = [self.file, "--table", "nodes"]
        self.install()
        self.incremental()
        with self.connect() as connection:
            connection.executescript("BEGIN; UPDATE nodes SET parent = 3 WHERE id = 1; DELETE FROM nodes WHERE id = 2; COMMIT")
        (self.directory / "down").touch()
        run = self.accept_unless("[ -e down ] && grep -q put input", "--max-rows=1")
        run.says("(?s)(failed.*?){9}")
        (self.directory / "down").unlink()
        self.assertEqual([run.json("type")[0] for _ in range(2)], ["put", "delete"])

    def test_postgres_restart_passes_the_difference(self):
        cluster = self.enterContext(Cluster("wal_level = logical"))
        cluster.sql("CREATE TABLE settings(name text PRIMARY KEY); INSERT INTO settings VALUES('a'), ('b')")
        self.source = [cluster.url(), "--table", "settings"]
        self.install()
        flags = ["--incremental", "--position", self.position]
        run = self.start(KVWATCH, "run", *self.source, *flags, "--", "sh", "-c", PRINT)
        self.assertEqual(summary(run.line()), ["reset", "state a", "state b", "ready"])
        eventually(lambda: "torn" not in self.position.read_text())
        run.process.send_signal(signal.SIGSTOP)
        cluster.control("restart", "--mode=immediate")
        cluster.sql("UPDATE settings SET name = 'c' WHERE name = 'a'")
        run.process.send_signal(signal.SIGCONT)
        self.assertEqual(summary(run.line()), ["delete a", "put c"])
        eventually(lambda: "torn" not in self.position.read_text())
        run.terminate()
        cluster.sql("INSERT INTO settings VALUES('d')")
        self.assertEqual(self.incremental(), [["put d"]])


class LedgerTest(OnceTest):
    def setUp(self):
        super().setUp()
        self.install()
        self.set("a", 1)
        self.incremental()

    def check_reset(self, reason):
        self.assertEqual(self.incremental(), [["reset", "state a", "ready"]])
        self.assertIn(reason, self.messages)
        self.assertEqual(self.incremental(), [])

    def test_a_missing_file_gives_a_reset(self):
        self.assertEqual(self.ledger.stat().st_mode & 0o077, 0)
        self.ledger.unlink()
        self.check_reset("the ledger is missing")
        self.position.unlink()
        self.check_reset("the start")

    def test_a_restored_file_gives_a_reset(self):
        for value, file in enumerate([self.ledger, self.position], 2):
            shutil.copy(file, "backup")
            self.set("a", value)
            self.incremental()
            shutil.copy("backup", file)
            self.check_reset("does not belong")

    def test_runs_without_the_flag_cause_a_reset(self):
        self.set("a", 2)
        self.assertEqual(self.once("--position", self.position, then="false", status=1), [["put a"]])
        self.assertNotIn("version", self.position.read_text())
        self.check_reset("does not belong")

    def test_a_changed_entry_gives_a_reset(self):
        self.set("a", 2)
        self.incremental(then="false", status=1)
        self.ledger.write_bytes(self.ledger.read_bytes().replace(b"settings/a", b"settings/b"))
        self.check_reset("the ledger is damaged")

    def test_random_damage_is_harmless_or_resets(self):
        dice = random.Random(1)
        # This flag makes each start compare.
        flags = ["--columns", "settings=name,value"]
        for _ in range(30):
            content = bytearray(self.ledger.read_bytes())
            # Bytes 60 to 63 are the format.
            used = [offset for offset, byte in enumerate(content) if byte and offset not in range(60, 64)]
            content[dice.choice(used)] = dice.randrange(256)
            self.ledger.write_bytes(content[: dice.choice([None, None, None, dice.randrange(len(content))])])
            self.assertIn(self.incremental(*flags), [[], [["reset", "state a", "ready"]]])

    def test_later_formats_are_refused_by_number(self):
        with contextlib.closing(sqlite3.connect(self.ledger)) as ledger:
            ledger.execute("PRAGMA user_version = 2")
        self.incremental(status=1)
        self.assertIn("job-kvwatch-ledger: the file has format 2", self.messages)
        self.position.write_text('{"version":4}')
        self.incremental(status=1)
        self.assertIn("job: the file has format 4", self.messages)


class LiveTest(RunTest):
    def setUp(self):
        super().setUp()
        self.flags = ["--incremental", "--position", self.position]

    def test_a_large_backlog_becomes_a_difference(self):
        run = self.run_script(self.file, *self.flags, "--max-backlog", "1KiB")
        self.assertEqual(self.next_input(run), ["reset", "ready"])
        self.set("a", "x" * 2000)
        run.says("comparing.*--max-backlog")
        self.end()
        self.assertEqual(self.next_input(run), ["a"])

    def test_a_second_run_leaves_the_ledger_alone(self):
        run = self.run_script(self.file, *self.flags, "--max-delay", "1h", "--settle", "1h")
        self.assertIn("another `kvwatch", self.kvwatch("run", self.file, *self.flags, "--", "true", status=1))
        self.assertEqual(run.terminate(), 0)

    def test_a_full_disk_repeats_the_run(self):
        server = self.serve(self.file, "--table", "settings")
        line = [KVWATCH, "run", server.url, *self.flags, "--", "sh", "-c", STEPPED]
        run = self.start("sh", "-c", "trap '' XFSZ; exec \"$@\"", "sh", *line)
        self.addCleanup(self.stop, run)
        self.assertEqual(self.next_input(run), ["reset", "ready"])
        self.set("a", 1)
        self.end()
        self.assertEqual(self.next_input(run), ["a"])
        usual = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.prlimit(run.process.pid, resource.RLIMIT_FSIZE, (0, usual[1]))
        self.end()
        run.says("free some space on its disk: trying again")
        resource.prlimit(run.process.pid, resource.RLIMIT_FSIZE, usual)
        self.assertEqual(self.next_input(run), ["a"])
