"""`run` without a state, across restarts while a `reset` waits."""

import json
import pathlib
import resource

import httpx
from processes import KVWATCH, eventually, free_port
from test_run import STEPPED, RunTest

# Accepts as many runs per start as its argument says.
RATE_LIMITED = 'echo >> runs; [ $(wc -l < runs) -le "$0" ] || exit 75; cat >> received'


def wait_for_rows(port, count):
    eventually(lambda: f"kvwatch_run_waiting_rows {count}\n" in httpx.get(f"http://127.0.0.1:{port}/metrics").text)


class RestartTest(RunTest):
    def setUp(self):
        super().setUp()
        self.kvwatch("run", *self.resumable, "--once", "--", "true")

    def commit(self, keys, value="1"):
        """Inserts one row per letter, in a revision of their own."""
        rows = ", ".join(f"('{key}', '{value}')" for key in keys)
        self.sql(f"INSERT INTO settings(name, value) VALUES {rows}")
        self.kvwatch("tail", self.file, "--position", "other", "--once")

    def migrate(self, column="note"):
        self.sql(f"ALTER TABLE settings ADD {column}")
        self.kvwatch("install", self.file, "--table", "settings")

    def backfill(self, value):
        """Adds a column, and changes an old column before the repair."""
        with self.connect() as connection:
            connection.executescript(f"BEGIN IMMEDIATE; ALTER TABLE settings ADD note{len(value)}; UPDATE settings SET value = '{value}'; COMMIT")

    def start_once(self, *flags, accepted=1, script=RATE_LIMITED):
        """Returns the keys that the command has accepted, with `!` for a reset and `.` for a commit, and the status."""
        received = pathlib.Path("received")
        received.write_text("")
        pathlib.Path("runs").write_text("")
        self.run_once = self.start(KVWATCH, "run", *self.resumable, "--once", *flags, "--", "sh", "-c", script, accepted)
        status = self.run_once.wait()
        lines = map(json.loads, received.read_text().splitlines())
        keys = (line.get("key", "." if line["type"] == "commit" else "!") for line in lines)
        return "".join(key.removeprefix("settings/") for key in keys), status

    def assert_starts(self, expected, *flags, accepted=1):
        """Each start gets its part, and only the last one catches up."""
        starts = [self.start_once(*flags, accepted=accepted) for _ in expected]
        self.assertEqual(starts, [(part, 75) for part in expected[:-1]] + [(expected[-1], 0)])
        self.assertEqual(self.start_once(*flags), ("", 0))


class WaitingResetTest(RestartTest):
    def test_single_runs_get_past_a_migration(self):
        for key in "abc":
            self.commit(key)
        self.migrate()
        for key in "de":
            self.commit(key)
        self.assert_starts("abc!de", "--max-rows=1")

    def test_single_runs_get_past_two_migrations(self):
        self.commit("a")
        self.migrate()
        self.commit("b")
        self.migrate("more")
        self.commit("c")
        self.assert_starts("a!b!c", "--max-rows=1")

    def test_short_starts_meet_an_overflow_only_once(self):
        for key in "abc":
            self.commit(key)
        self.commit("x", "x" * 2000)
        self.assertEqual(self.start_once("--max-rows=1", "--max-backlog=1kB"), ("!", 0))
        self.commit("d")
        self.assert_starts("d", "--max-rows=1", "--max-backlog=1kB")

    def test_a_repeated_reset_keeps_its_place(self):
        for key in "abc":
            self.commit(key)
        self.migrate()
        for key in "de":
            self.commit(key)
        self.assert_starts(["ab", "c!", "de"], "--max-rows=2")

    def test_an_undivided_run_has_all_lines(self):
        self.commit("a")
        self.migrate()
        self.commit("b")
        self.assert_starts(["a!b"])

    def test_a_reload_gets_its_reset_with_earlier_rows(self):
        self.commit("a")
        self.migrate()
        reload = "cat > input; grep -q reset input && cat input >> received"
        self.assertEqual(self.start_once("--max-rows=5", "--dead-letters=refused", script=reload), ("a!", 0))

    def test_a_failed_reset_outlasts_smaller_runs(self):
        for key in "ab":
            self.commit(key)
        self.migrate()
        run = self.run_script(*self.resumable, "--max-rows=3")
        while self.next_input(run) != ["a", "b", "reset"]:
            self.end(75)
        self.end(65)
        self.assertEqual(self.next_input(run), ["a"])
        self.end()
        self.assertEqual(self.next_input(run), ["b", "reset"])
        self.end(65)
        self.assertEqual(self.next_input(run), ["b"])
        self.kill_with_command(run)
        self.assertEqual(self.start_once(), ("!b!", 0))

    def test_sets_aside_a_row_before_a_reset(self):
        self.commit("a", "poison")
        self.migrate()
        self.commit("b")
        self.assertEqual(self.start_once("--dead-letters=refused", accepted=0), ("", 75))
        script = "cat > input; grep -q poison input && exit 65; exec < input; " + RATE_LIMITED
        self.assertEqual(self.start_once("--dead-letters=refused", script=script), ("!", 75))
        self.assert_starts("b", "--dead-letters=refused")
        self.assertEqual(json.loads(pathlib.Path("refused").read_text())["key"], "settings/a")

    def test_a_failed_reset_resumes_behind_its_gap(self):
        flags = ["--max-rows=5", "--max-backlog=1kB"]
        for waiting in ["", "b"]:
            port = free_port()
            run = self.run_script(*self.resumable, *flags, "--listen", port)
            self.commit("a")
            self.assertEqual(self.next_input(run), ["a"])
            self.commit("x", "x" * 2000)
            run.says("(?s)exceeded --max-backlog.*watching")
            for key in waiting:
                self.commit(key)
            wait_for_rows(port, 1 + len(waiting))
            self.end()
            self.assertEqual(self.next_input(run), ["reset", *waiting])
            self.kill_with_command(run)
            self.commit("c")
            self.assert_starts([f"!{waiting}c"], *flags)
            self.sql("DELETE FROM settings")
            self.start_once()

    def test_a_restore_behind_waiting_lines_stays_due(self):
        self.copy(self.file, self.directory / "backup")
        for key in "ab":
            self.commit(key)
        run = self.run_script(*self.resumable, "--max-rows=1")
        self.assertEqual(self.next_input(run), ["a"])
        self.copy(self.directory / "backup", self.file)
        run.says("gets a reset")
        self.end()
        self.assertEqual(self.next_input(run), ["b"])
        self.kill_with_command(run)
        self.commit("c")
        self.assertEqual(self.start_once()[0][:1], "!")

    def test_a_backfill_pushes_out_no_line_by_default(self):
        run = self.run_script(*self.resumable, "--max-backlog=1kB")
        self.commit("a", "x" * 200)
        self.assertEqual(self.next_input(run), ["a"])
        self.backfill("y" * 800)
        run.says("gets a reset: .*the schema")
        self.commit("b", "x" * 200)
        self.end(75)
        while (lines := self.next_input(run)) == ["a", "reset"]:
            self.end(75)
        self.assertEqual(lines, ["a", "reset", "b"])

    def test_incomplete_rows_count_like_any_update(self):
        for size, expected in [(300, ["a", "a", "reset"]), (800, ["reset"])]:
            run = self.run_script(*self.resumable, "--max-backlog=1kB", "--incomplete-rows")
            self.commit("a", "x" * 200)
            self.assertEqual(self.next_input(run), ["a"])
            self.backfill("y" * size)
            run.says("gets a reset")
            self.end(75)
            self.assertEqual(self.next_input(run), expected)
            self.kill_with_command(run)
            self.sql("DELETE FROM settings")
            self.start_once()

    def test_two_leading_resets_resume_behind_both_gaps(self):
        run = self.run_script(*self.resumable, "--max-backlog=1kB")
        self.commit("a", "x" * 300)
        self.assertEqual(self.next_input(run), ["a"])
        self.commit("x", "x" * 2000)
        run.says("(?s)exceeded --max-backlog.*watching")
        self.migrate()
        run.says("gets a reset: .*the schema")
        self.end(75)
        self.assertEqual(set(self.next_input(run)), {"reset"})
        self.kill_with_command(run)
        self.commit("b")
        self.assert_starts(["!b"], "--max-backlog=1kB")

    def test_an_overflow_replaces_a_failing_row(self):
        run = self.run_script(*self.resumable, "--max-rows=5", "--max-backlog=1kB")
        self.set("a", 1)
        self.assertEqual(self.next_input(run), ["a"])
        self.set("bulk", "x" * 2000)
        run.says("exceeded --max-backlog")
        self.end(65)
        self.assertEqual(self.next_input(run), ["reset"])

    def test_a_whole_state_leaves_no_handled_changes(self):
        run = self.run_script(*self.resumable, "--whole-state")
        self.assertEqual(self.next_input(run), ["reset", "ready"])
        self.end()
        self.set("a", 1)
        self.assertEqual(self.next_input(run), ["reset", "a", "ready"])
        self.end()
        eventually(lambda: not pathlib.Path(f"{self.position}-kvwatch-group").exists())
        self.assertEqual(run.terminate(), 0)
        self.assert_starts(["!"])

    def test_a_whole_state_outlasts_a_full_disk(self):
        server = self.serve(self.file, "--table", "settings")
        line = [KVWATCH, "run", server.url, "--position", self.position, "--whole-state", "--", "sh", "-c", STEPPED]
        run = self.start("sh", "-c", "trap '' XFSZ; exec \"$@\"", "sh", *line)
        self.addCleanup(self.stop, run)
        self.assertEqual(self.next_input(run), ["reset", "ready"])
        self.end()
        self.set("a", 1)
        self.assertEqual(self.next_input(run), ["reset", "a", "ready"])
        usual = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.prlimit(run.process.pid, resource.RLIMIT_FSIZE, (0, usual[1]))
        self.end()
        run.says("free some space on its disk")
        resource.prlimit(run.process.pid, resource.RLIMIT_FSIZE, usual)
        self.set("b", 1)
        self.assertEqual(self.next_input(run), ["reset", "a", "b", "ready"])
