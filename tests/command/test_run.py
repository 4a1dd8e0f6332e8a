"""`kvwatch run`, with real commands that fail, hang and get killed."""

import collections
import contextlib
import json
import os
import pathlib
import random
import re
import resource
import signal
import sys
import time

from processes import KVWATCH, CommandTest, eventually

KILLS = int(os.environ.get("KILLS", "3"))
GUIDE = pathlib.Path(__file__).parents[2] / "docs/command/cli.md"

# Prints its process id and its input as one line, and exits with the status that the test then puts into a file.
STEPPED = """
printf '%s %s\\n' $$ "$(tr '\\n' '\\t')"
until [ -s status.$$ ]; do [ -e "$PWD" ] || exit 1; sleep 0.02; done
exit $(cat status.$$)
"""


class RunTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.enterContext(contextlib.chdir(self.directory))
        self.kvwatch("install", self.file, "--table", "settings")
        self.position = self.directory / "position"
        self.resumable = [self.file, "--position", self.position]

    def run_script(self, *flags, script=STEPPED):
        run = self.start(KVWATCH, "run", *flags, "--", "sh", "-c", script)
        self.addCleanup(self.stop, run)
        run.says("watching")
        return run

    @staticmethod
    def stop(run):
        """Stops `run` and its command. An orphan may keep the pipes open, so this does not wait for their end."""
        run.process.terminate()
        run.process.wait()

    def next_input(self, run):
        """Waits for the next run. Returns its keys, and the types of its other lines."""
        self.child, _, lines = run.line().partition(" ")
        return [it.get("key", it["type"]).removeprefix("settings/") for it in map(json.loads, lines.strip().split("\t"))]

    def end(self, status=0):
        (self.directory / f"status.{self.child}").write_text(str(status))

    def kill_with_command(self, run):
        run.process.kill()
        os.killpg(int(self.child), signal.SIGKILL)
        run.wait()


class RulesTest(RunTest):
    def test_one_transaction_is_one_run(self):
        run = self.run_script(*self.resumable, "--commits", "--settle", "0")
        self.sql("WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 500) INSERT INTO settings SELECT 'k' || i, i FROM n")
        self.assertEqual(sorted(self.next_input(run)), sorted([f"k{it + 1}" for it in range(500)] + ["commit"]))
        self.set("next", 1)
        self.end()
        self.assertEqual(self.next_input(run), ["next", "commit"])

    def test_a_full_disk_postpones_the_next_run(self):
        server = self.serve(self.file, "--table", "settings")
        self.kvwatch("tail", server.url, "--position", self.position, "--once")
        line = [KVWATCH, "run", server.url, "--position", self.position, "--", "sh", "-c", STEPPED]
        run = self.start("sh", "-c", "trap '' XFSZ; exec \"$@\"", "sh", *line)
        self.addCleanup(self.stop, run)
        run.says("watching")
        self.set("a", 1)
        self.assertEqual(self.next_input(run), ["a"])
        usual = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.prlimit(run.process.pid, resource.RLIMIT_FSIZE, (0, usual[1]))
        self.end()
        self.set("b", 1)
        run.says("free some space on its disk: trying again")
        resource.prlimit(run.process.pid, resource.RLIMIT_FSIZE, usual)
        self.assertEqual(self.next_input(run), ["b"])
        self.kill_with_command(run)
        run = self.start(*line)
        self.addCleanup(self.stop, run)
        self.assertEqual(self.next_input(run), ["b"])

    def test_the_maximum_delay_ends_the_settling(self):
        run = self.run_script(*self.resumable, "--settle", "1h", "--max-delay", "10ms")
        self.set("a", 1)
        self.assertEqual(self.next_input(run), ["a"])

    def test_unsettled_changes_wait_and_survive_a_kill(self):
        run = self.run_script(*self.resumable, "--settle", "1h", "--max-delay", "1h")
        self.set("a", 1)
        eventually(lambda: "begun" in self.position.read_text())
        run.kill()
        self.assertEqual(run.lines.qsize(), 0)
        self.assertEqual(self.next_input(self.run_script(*self.resumable)), ["a"])

    def test_a_failure_repeats_the_lines_with_newer_ones(self):
        run = self.run_script(*self.resumable)
        self.set("a", 1)
        self.assertEqual(self.next_input(run), ["a"])
        self.set("b", 1)
        self.end(3)
        run.says("exit status: 3.*trying again")
        while (lines := self.next_input(run)) == ["a"]:
            self.end(3)
        self.assertEqual(lines, ["a", "b"])
        self.end()
        self.set("c", 1)
        self.assertEqual(self.next_input(run), ["c"])
        self.assertEqual(run.terminate(), 0)
        self.assertEqual(self.next_input(self.run_script(*self.resumable)), ["c"])

    def test_a_start_that_cannot_resume_gives_a_reset(self):
        self.set("a", 1)
        self.assertEqual(self.next_input(self.run_script(self.file)), ["reset"])
        self.assertEqual(self.next_input(self.run_script(self.file, "--state")), ["reset", "a", "ready"])
        read_only = [*self.resumable, "--table", "users"]
        self.kvwatch("run", *read_only, "--once", "--", "true")
        run = self.run_script(*read_only)
        self.assertEqual(self.next_input(run), ["reset"])
        run.says("cannot resume")

    def test_a_hung_command_gets_a_reset_for_a_large_backlog(self):
        for flags, expected in [([], ["reset"]), (["--state"], ["reset", "a", "large", "ready"])]:
            run = self.run_script(*self.resumable, "--max-backlog", "1kB", *flags)
            self.set("a", 1)
            self.assertEqual(self.next_input(run), ["a"])
            self.set("large", "x" * 2000)
            run.says("exceeded --max-backlog")
            self.end()
            self.assertEqual(self.next_input(run), expected)
            # The reset stays due until a run has succeeded.
            self.kill_with_command(run)
            run = self.start(KVWATCH, "run", *self.resumable, "--once", *flags, "--", "sh", "-c", STEPPED)
            self.assertEqual(self.next_input(run), expected)
            self.end()
            self.assertEqual(run.wait(), 0)
            self.assertNotIn("torn", self.position.read_text())

    def test_restart_keeps_the_changes_around_a_reset(self):
        self.kvwatch("run", *self.resumable, "--once", "--", "true")
        run = self.run_script(*self.resumable, script="cat; exit 75")
        self.set("a", 1)
        run.says("trying again")
        self.sql("ALTER TABLE settings ADD note")
        eventually(lambda: "torn" in self.position.read_text())
        self.sql("INSERT INTO settings VALUES('b', 2, 'new')")
        run.terminate()
        self.kvwatch("run", *self.resumable, "--once", "--", "sh", "-c", "cat >> received")
        lines = [json.loads(line) for line in pathlib.Path("received").read_text().splitlines()]
        self.assertEqual((lines[0]["type"], [line["key"] for line in lines if "key" in line]), ("reset", ["settings/a", "settings/b"]))

    def test_short_starts_advance_towards_a_waiting_reset(self):
        self.kvwatch("run", *self.resumable, "--once", "--", "true")
        tail = self.tail(self.file)
        keys = "abcdefghijkl"
        for key in keys:
            self.set(key, 1)
            # The follower's line proves that the next commit gets its own revision.
            tail.line()
        tail.terminate()
        self.sql("ALTER TABLE settings ADD note")
        received = pathlib.Path("received")
        rate_limited = "echo >> runs; [ $(wc -l < runs) -le 2 ] || exit 75; cat >> received"
        for _ in range(6):
            pathlib.Path("runs").write_text("")
            self.start(KVWATCH, "run", *self.resumable, "--once", "--max-rows=2", "--", "sh", "-c", rate_limited).wait()
        lines = [json.loads(line) for line in received.read_text().splitlines()]
        self.assertEqual([line["key"] for line in lines if "key" in line], [f"settings/{key}" for key in keys])
        self.assertEqual((lines[-1]["type"], "torn" in self.position.read_text()), ("reset", False))

    def test_several_transactions_overflow_the_whole_backlog(self):
        run = self.run_script(*self.resumable, "--max-backlog", "1kB")
        self.set("a", "x" * 600)
        self.assertEqual(self.next_input(run), ["a"])
        self.set("b", "x" * 600)
        run.says("exceeded --max-backlog")
        self.end(75)
        self.assertEqual(self.next_input(run), ["reset"])

    def test_a_restore_of_unconfirmed_changes_gives_a_reset(self):
        run = self.run_script(*self.resumable)
        self.copy(self.file, self.directory / "backup")
        self.set("undone", 1)
        self.assertEqual(self.next_input(run), ["undone"])
        self.kill_with_command(run)
        self.copy(self.directory / "backup", self.file)
        self.assertEqual(self.next_input(self.run_script(*self.resumable)), ["reset"])

    def test_a_restart_waits_for_an_orphan(self):
        script = STEPPED.replace("until", "exec < /dev/null; until")
        first = self.run_script(*self.resumable, script=script)
        self.set("a", 1)
        self.next_input(first)
        self.addCleanup(self.end)
        first.process.kill()
        first.process.wait()
        second = self.run_script(*self.resumable)
        second.says("waiting, because processes of an earlier command")
        self.assertEqual(second.lines.qsize(), 0)
        self.end()
        first.wait()
        self.assertEqual(self.next_input(second), ["a"])
        self.end()
        eventually(lambda: not list(self.directory.glob("position?*")))

    def test_a_retry_waits_for_a_failed_commands_children(self):
        self.run_script(*self.resumable).terminate()
        self.set("a", 1)
        run = self.run_script(*self.resumable, script="until [ -e done ]; do sleep 0.02; done & exit 1")
        self.addCleanup((self.directory / "done").touch)
        run.says("waiting, because processes of an earlier command")

    def test_signals_reach_the_command_and_confirm_nothing(self):
        self.run_script(*self.resumable).terminate()
        self.set("a", 1)
        for name in ["INT", "TERM"]:
            traps = f"trap 'echo USR1' USR1; trap 'echo {name}; exit 0' {name};"
            run = self.run_script(*self.resumable, script=traps + STEPPED)
            self.assertEqual(self.next_input(run), ["a"])
            for sent in ["USR1", name]:
                run.process.send_signal(signal.Signals[f"SIG{sent}"])
                self.assertEqual(run.line(), f"{sent}\n")
            self.assertEqual(run.wait(), 0)

    def test_a_command_may_ignore_a_large_input(self):
        run = self.run_script(*self.resumable, script="env")
        self.set("a", "data" * 100_000)
        run.line()
        eventually(lambda: "begun" not in self.position.read_text())
        self.assertEqual(run.terminate(), 0)
        self.assertNotIn("datadata", "".join(run.lines.queue))
        self.assertNotIn("put", self.kvwatch("tail", *self.resumable, "--once"))


class KillTest(RunTest):
    """Kills `run`, its command or both at random, while the test writes. `KILLS=50` makes it longer."""

    def kill_at_random(self, flags, command, write, is_complete):
        seed = int(os.environ.get("SEED", random.randrange(2**32)))
        chance, runs, kills = random.Random(seed), [], collections.Counter()
        # `flock` gives status 1 if another command runs, and so does a command that fails by itself.
        script = 'echo $$ >> started; flock -n lock "$@"; status=$?; [ $status != 1 ] || touch failures; exit $status'
        started = self.directory / "started"
        started.touch()

        def start():
            runs.append(self.start(KVWATCH, "run", *flags, "--settle", "5ms", "--", "sh", "-c", script, "sh", *command))
            self.addCleanup(self.stop, runs[-1])
            runs[-1].says("watching")

        start()
        for nth in range(KILLS):
            before = started.read_text()
            for _ in range(chance.randint(1, 3)):
                write()
            eventually(lambda before=before: started.read_text() != before, lambda: (seed, runs[-1].messages))
            write()
            time.sleep(chance.choice([0, 0.01, 0.1, 0.4]) * chance.random())
            victim = ["run", "command", "both"][(seed + nth) % 3]
            kills[victim] += 1
            if victim != "command":
                runs[-1].process.kill()
                runs[-1].process.wait()
            if victim != "run":
                self.kill_last_command(started)
            if victim != "command":
                write()
                start()
        write()
        eventually(is_complete, lambda: (seed, kills, runs[-1].messages))
        self.assertFalse((self.directory / "failures").exists(), seed)
        return "".join(line for run in runs for line in run.messages)

    def kill_last_command(self, started):
        group = int(started.read_text().split()[-1])
        with contextlib.suppress(OSError):
            # It may have ended, and another process may have its number.
            if pathlib.Path(f"/proc/{group}/cwd").resolve() == self.directory.resolve():
                os.killpg(group, signal.SIGKILL)

    def test_the_worker_of_the_guide_counts_each_order_once(self):
        (self.directory / "worker.py").write_text(re.search(r"file worker.py -->\n```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)[1])
        self.sql("CREATE TABLE orders(id INTEGER PRIMARY KEY, item, count)")
        self.sql("INSERT INTO orders(item, count) VALUES('early', 7)")
        self.kvwatch("install", self.file, "--table", "orders")
        flags = [*self.resumable, "--table", "orders", "--state"]
        # The first state is confirmed, so no later one can hide a lost change.
        first = self.run_script(*flags, script=f"exec '{sys.executable}' worker.py")
        eventually(lambda: "torn" not in self.position.read_text(), lambda: first.messages)
        first.terminate()

        def write():
            self.sql("INSERT INTO orders(item, count) VALUES('tea', 1), ('jam', 2), (random(), 3)")
            self.sql("UPDATE orders SET count = count + 1 WHERE item = 'tea'")
            self.sql("DELETE FROM orders WHERE item = 'jam' AND id % 2 = 0")

        def is_complete():
            with self.connect("sales.db") as sales:
                counted = dict(sales.execute("SELECT item, count FROM sold WHERE count != 0"))
            return counted == dict(self.sql("SELECT item, sum(count) FROM orders GROUP BY item"))

        # The pause lets a kill come between the worker's commit and its status.
        command = ["sh", "-c", '"$0" worker.py && sleep 0.1', sys.executable]
        self.assertNotIn("reset", self.kill_at_random(flags, command, write, is_complete))

    def test_no_change_of_etcd_is_lost(self):
        port, etcdctl = self.etcd()
        written, handled = [], self.directory / "handled"
        handled.touch()

        def write():
            keys = [f"job/{len(written)}", f"job/{len(written) + 1}"]
            etcdctl("txn", input=("\n" + "".join(f"put {it} 1\n" for it in keys) + "\n\n").encode())
            written.extend(keys)

        def is_complete():
            return set(re.findall(r"job/\d+(?=\")", handled.read_text())) == set(written)

        flags = [f"etcd://127.0.0.1:{port}", "--prefix", "job/", "--position", self.position]
        self.kvwatch("tail", *flags, "--once")
        command = ["sh", "-c", "sleep 0.1 && cat >> handled"]
        self.assertNotIn("reset", self.kill_at_random(flags, command, write, is_complete))
