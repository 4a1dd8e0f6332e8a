"""`kvwatch run` as a service: daemons, signals, terminals and the restrictions of a container."""

import fcntl
import itertools
import json
import os
import pathlib
import signal
import socket
import subprocess
import sys
import time

from processes import KVWATCH, LIMIT, eventually
from slots import SlotTest, summary
from test_run import STEPPED, RunTest

# Runs until the test releases it.
HOLD = "while [ -e hold ]; do sleep 0.05; done"
WAITS = "waiting, because processes of an earlier command"


def is_running(pid):
    try:
        return pathlib.Path(f"/proc/{int(pid)}/stat").read_text().rpartition(") ")[2][0] not in "ZX"
    except OSError:
        return False


class ServiceTest(RunTest):
    def setUp(self):
        super().setUp()
        self.at_once = [*self.resumable, "--state", "--settle", "0"]
        self.record = pathlib.Path(f"{self.position}-kvwatch-group")
        self.hold()

    def tearDown(self):
        self.release()

    def hold(self):
        (self.directory / "hold").touch()

    def release(self):
        (self.directory / "hold").unlink(missing_ok=True)

    def run_after(self, setup, *command):
        """Starts `run` in a process that has first run some Python."""
        code = f"import ctypes, os, sys; {setup}; os.execv(sys.argv[1], sys.argv[1:])"
        run = self.start(sys.executable, "-c", code, KVWATCH, "run", self.file, "--", *command)
        self.addCleanup(self.stop, run)
        return run

    def orphan(self, script):
        """Kills `run` when its command has printed a line. Returns that line."""
        run = self.run_script(*self.at_once, script=script)
        line = run.line()
        run.process.kill()
        run.process.wait()
        return line


class BackgroundJobTest(ServiceTest):
    def count_warnings(self, flags, script):
        """Counts the warnings of two whole runs."""
        self.position.unlink(missing_ok=True)
        self.hold()
        run = self.run_script(*flags, script=f"{script}\necho done")
        for _ in range(2):
            run.line()
            self.sql("INSERT INTO settings VALUES(random(), 1)")
        run.line()
        self.release()
        run.terminate()
        return "".join(run.messages).count("a background job still has its unread input")

    UNREAD = (
        f"exec 3<&0; {HOLD} <&3 &",
        f"exec 3<&0; setsid sh -c '{HOLD}' <&3 &",
        f"exec 3< /dev/stdin; {HOLD} <&3 &",
        f"head -c 1 > part; exec 3<&0; {HOLD} <&3 &",
    )

    def test_a_job_with_unread_input_warns_once(self):
        for script in self.UNREAD:
            with self.subTest(script):
                self.assertEqual(self.count_warnings([self.file], script), 1)

    def test_a_daemon_in_the_group_keeps_working(self):
        (self.directory / "hosts").write_text("one\n")
        loop = f"f() {{ {HOLD}; :; }}; while read h; do f < /dev/null & done < hosts"
        python = f"import subprocess; subprocess.Popen(['sh', '-c', {HOLD!r}])"
        commands = [["bash", "-c", f"{{ {HOLD}; }} | cat &"], ["bash", "-c", loop], ["sh", "-c", loop], [sys.executable, "-c", python]]
        for nth, command in enumerate(commands):
            flags = [self.file, "--position", f"job{nth}", "--state", "--once"]
            self.hold()
            run = self.start(KVWATCH, "run", *flags, "--", *command)
            self.assertEqual(run.process.wait(LIMIT), 0, command)
            self.release()
            run.wait()
            self.assertNotIn('"ready"', self.kvwatch("run", *flags, "--", "cat"))

    def test_whole_state_only_warns_of_detached_jobs(self):
        run = self.start(KVWATCH, "run", self.file, "--position", "job", "--whole-state", "--once", "--", "setsid", "sh", "-c", HOLD)
        self.assertEqual(run.process.wait(LIMIT), 0)
        run.says("warning: .* still has its unread input")

    def test_setsid_must_wait_with_a_position(self):
        line = ["run", self.file, "--position", "job", "--state", "--once", "--", "setsid"]
        for words in [["false"], ["-f", "grep", "-w", "a"]]:
            self.assertIn("write `setsid --wait`", self.kvwatch(*line, *words, status=1))
        self.assertIn('"ready"', self.kvwatch(*line, "-fw", "cat"))

    def test_a_job_may_read_during_the_wait(self):
        # The job reads as soon as `run` has reaped the command.
        job = f"while kill -0 $0 2> /dev/null; do :; done; sleep 0.1; cat; {HOLD}"
        script = f"exec 3<&0; setsid sh -c '{job}' $$ <&3 &"
        run = self.start(KVWATCH, "run", self.file, "--position", "job", "--state", "--once", "--", "sh", "-c", script)
        self.assertEqual(run.process.wait(LIMIT), 0)
        self.assertEqual(run.json("type"), ("reset",))

    def test_a_detached_job_keeps_the_position(self):
        scripts = [
            f"exec setsid sh -c '{HOLD}'",
            f"exec 3<&0; setsid sh -c '{HOLD}' <&3 &",
            f"exec 3< /dev/stdin; setsid sh -c '{HOLD}' &",
            f"head -c 1 > part; setsid --fork sh -c '{HOLD}'",
            f"{HOLD} & setsid --fork sh -c '{HOLD}'",
        ]
        commands = [["sh", "-c", f"echo started; {script}"] for script in scripts]
        modes = [[], ["--once"], ["--incremental"], ["--once", "--max-rows=1"], ["--state"]]
        for nth, (command, mode) in enumerate(zip(commands, modes)):
            flags = [self.file, "--position", f"job{nth}", *(flag for flag in mode if flag != "--once")]
            self.kvwatch("run", *flags, "--once", "--", "true")
            self.set(f"key{nth}", 1)
            self.hold()
            run = self.start(KVWATCH, "run", self.file, "--position", f"job{nth}", *mode, "--", *command)
            self.assertEqual(run.process.wait(LIMIT), 1)
            self.release()
            run.wait()
            run.says("`setsid --wait`.*`exec < /dev/null`")
            self.assertEqual(list(run.lines.queue), ["started\n"])
            self.assertIn(f"settings/key{nth}", self.kvwatch("run", *flags, "--once", "--", "setsid", "--wait", "cat"))
            self.assertNotIn("settings/key", self.kvwatch("run", *flags, "--once", "--", "cat"))

    def test_no_warning_unless_a_job_loses_lines(self):
        for script in [
            "true",
            f"{HOLD} &",
            f"setsid --fork sh -c '{HOLD}' < /dev/null",
            f"exec < /dev/null; {HOLD} &",
            f"exec < /dev/null; {{ setsid sh -c '{HOLD}' & }} < /dev/zero",
            f"cat > copy; exec 3<&0; {HOLD} &",
            "exec 3<&0; cat <&3 > copy & wait",
            f"exec 3<&0; setsid sh -c '{HOLD}' & echo failed; exit 1",
        ]:
            with self.subTest(script):
                self.assertEqual(self.count_warnings(self.at_once, script), 0)


class SlotJobTest(SlotTest):
    def test_setsid_must_wait_with_a_slot(self):
        self.install()
        self.assertIn("write `setsid --wait`", self.kvwatch("run", self.url, "--slot=mail", "--once", "--", "setsid", "cat", status=1))

    def test_a_job_with_unread_input_confirms_nothing(self):
        self.install()
        self.execute("INSERT INTO events VALUES(1, 'mail')")
        hold = self.directory / "hold"
        hold.touch()
        run = self.consume(f"cd $0; echo started; exec setsid sh -c '{HOLD}'")
        self.addCleanup(hold.unlink, missing_ok=True)
        self.assertEqual(run.process.wait(LIMIT), 1)
        hold.unlink()
        run.wait()
        run.says("`setsid --wait`.*`exec < /dev/null`")
        self.assertEqual(list(run.lines.queue), ["started\n"])
        self.assertEqual(summary(self.drain()), ["put events/1"])


class GroupTest(ServiceTest):
    # It keeps the input open as descriptor 3.
    DAEMON = f"exec 3<&0; setsid sh -c 'echo $$; {HOLD}; wc -c <&3' &"

    def test_a_daemon_holds_up_no_retry(self):
        run = self.run_script(*self.at_once, script=f"mkdir once || exec touch again; {self.DAEMON} exit 1")
        daemon = run.line()
        eventually((self.directory / "again").exists, lambda: run.messages)
        self.assertTrue(is_running(daemon))

    def test_a_daemon_holds_up_no_restart(self):
        script = f"until grep -q '\"group\":[0-9]' *-group || [ ! -e *-group ]; do sleep 0.02; done; {self.DAEMON} {STEPPED}"
        first = self.run_script(*self.at_once, script=script)
        daemon, command = sorted([first.line(), first.line()], key=len)
        self.child = command.split()[0]
        first.process.kill()
        first.process.wait()
        self.end()
        self.next_input(self.run_script(*self.at_once))
        self.assertTrue(is_running(daemon))

    def test_a_daemon_cannot_read_the_input_afterwards(self):
        for flags in [self.at_once, [self.file]]:
            self.hold()
            run = self.run_script(*flags, script=self.DAEMON)
            run.line()
            run.says("still has its unread input")
            self.release()
            self.assertEqual(run.line(), "0\n")
            run.terminate()

    def test_a_success_waits_for_no_child(self):
        run = self.run_script(*self.at_once, script=f"{HOLD} & echo $!")
        child = run.line()
        self.set("a", 1)
        run.line()
        self.assertTrue(is_running(child))

    def test_deleting_the_input_ends_the_wait(self):
        run = self.run_script(*self.at_once, script=f"mkdir once || exec echo again; {HOLD} & exit 1")
        os.unlink(run.says(f"exit status: 1.*{WAITS}.*delete (.*) to keep")[1])
        self.assertEqual(run.line(), "again\n")

    def test_a_zombie_holds_up_no_retry(self):
        run = self.run_script(*self.at_once)
        self.next_input(run)
        with subprocess.Popen(["true"], process_group=int(self.child)):
            self.end(1)
            self.next_input(run)

    def test_a_restart_finds_children_without_descriptors(self):
        code = f"import subprocess as s; print(s.Popen('{HOLD}', shell=True, stdin=s.DEVNULL).pid); exit(1)"
        # With one line, the kill came before the group was recorded.
        for lines in [2, 1]:
            child = self.orphan(f'exec "{sys.executable}" -c "{code}"')
            if lines == 1:
                self.record.write_text(self.record.read_text().splitlines()[0])
            run = self.run_script(*self.at_once)
            remedy = run.says(f"{WAITS}.*`(kill -KILL -{os.getpgid(int(child))})`")[1]
            self.assertEqual(run.lines.qsize(), 0)
            subprocess.run(remedy, shell=True, check=True)
            self.next_input(run)
            run.terminate()

    def test_a_reused_group_id_is_left_alone(self):
        for rest, boot in [("wait", {}), ("", {}), ("wait", {"id_space": "another boot"})]:
            stranger = self.enterContext(subprocess.Popen(f"{HOLD} & echo $!; {rest}", shell=True, process_group=0, stdout=subprocess.PIPE))
            member = stranger.stdout.readline()
            if not rest:
                stranger.wait()
            command = int(self.orphan(f"echo $$; exec sleep {LIMIT}"))
            os.kill(command, signal.SIGKILL)
            started = int(pathlib.Path(f"/proc/{stranger.pid}/stat").read_text().split()[21]) if boot else 1
            record = json.loads(self.record.read_text().splitlines()[0])
            self.record.write_text(json.dumps(record | {"group": stranger.pid, "leader_started": started} | boot))
            run = self.run_script(*self.at_once)
            self.next_input(run)
            run.terminate()
            self.assertTrue(is_running(member))

    def test_further_groups_belong_to_the_run(self):
        script = f"timeout 1h sh -c 'trap \"\" TERM; echo $$; {HOLD}' & read -r _ < fail; exit 1"
        os.mkfifo("fail")
        for flags in [[self.file], self.at_once]:
            run = self.run_script(*flags, script=script)
            child = run.line()
            pathlib.Path("fail").write_text("\n")
            run.says(WAITS)
            if flags is self.at_once:
                run.process.kill()
                run.process.wait()
                run = self.run_script(*flags)
            run.process.terminate()
            run.says("a second SIGINT")
            self.assertEqual(run.terminate(), 0)
            self.assertFalse(is_running(child))

    def test_the_lock_counts_without_a_record(self):
        with open(f"{self.position}-kvwatch-input", "w") as held:
            print("{}", file=held, flush=True)
            fcntl.flock(held, fcntl.LOCK_SH)
            run = self.run_script(*self.at_once)
            run.says(WAITS)
            self.assertEqual(run.lines.qsize(), 0)
        self.next_input(run)


class SignalTest(ServiceTest):
    def test_a_second_signal_kills_the_group(self):
        run = self.run_script(self.file, script=f"trap '' TERM; {HOLD} & echo $!; wait")
        child = run.line()
        run.process.terminate()
        run.says("a second SIGINT or SIGTERM kills it")
        run.process.terminate()
        self.assertEqual(run.process.wait(LIMIT), 0)
        self.assertFalse(is_running(child))

    def test_a_repeated_signal_is_passed_on_once(self):
        script = "trap 'echo >> got; echo stopping' TERM; echo started; while :; do sleep 1 & wait; done"
        run = self.run_script(self.file, script=script)
        run.line()
        run.process.terminate()
        run.line()
        # The first repeats are the same request, and a later one kills the command.
        while run.process.poll() is None:
            run.process.terminate()
            time.sleep(0.02)
        self.assertEqual((self.directory / "got").read_text(), "\n")

    def test_a_stop_waits_for_the_whole_group(self):
        run = self.run_script(self.file, script=f"(trap '{HOLD}; touch clean; exit' TERM; echo started; {HOLD}) & wait")
        run.line()
        run.process.terminate()
        run.says("waiting for the command to end")
        self.assertIsNone(run.process.poll())
        self.release()
        self.assertEqual(run.process.wait(LIMIT), 0)
        self.assertTrue((self.directory / "clean").exists())

    def test_a_timeout_is_a_failure(self):
        run = self.run_script(*self.at_once, "--timeout", "200ms", script=f"trap 'exit 0' TERM; {HOLD}")
        run.says("(?s)exceeded --timeout.*trying again.*exceeded --timeout")
        self.assertIn("torn", self.position.read_text())

    def test_a_timeout_kills_a_stubborn_orphan(self):
        orphan = self.orphan(f"trap '' TERM; echo $$; {HOLD}")
        self.run_script(*self.at_once, "--timeout", "100ms").says("killing")
        eventually(lambda: not is_running(orphan))


class SurroundingsTest(ServiceTest):
    def test_run_explains_a_use_of_the_terminal(self):
        # `timeout` ignores the signal that suspends its child.
        nested = ["sh", "-c", 'timeout 1h "$@"; true', "sh"]
        for wrapper, expected in [([], "(?s)cannot use the terminal.*trying again"), (nested, "cannot use the terminal")]:
            ends = os.openpty()
            for end in ends:
                self.addCleanup(os.close, end)
            setup = "import signal; signal.signal(signal.SIGTTOU, signal.SIG_DFL); os.setsid()"
            run = self.run_after(f"{setup}; os.open('{os.ttyname(ends[1])}', os.O_RDWR)", *wrapper, "stty", "-F", "/dev/tty", "-echo")
            run.says(expected)

    def test_adopted_orphans_are_reaped(self):
        # PR_SET_CHILD_SUBREAPER brings orphans as PID 1 does, and needs no privilege.
        setup = "assert ctypes.CDLL(None).prctl(36, 1, 0, 0, 0) == 0"
        for rest in ["", f"exec sleep {2 * LIMIT}"]:
            self.hold()
            run = self.run_after(setup, "sh", "-c", f"({HOLD} & echo $!); {rest}")
            orphan = pathlib.Path(f"/proc/{int(run.line())}")
            self.release()
            eventually(lambda orphan=orphan: not orphan.exists())

    def test_run_needs_no_temporary_directory(self):
        run = self.start(KVWATCH, "run", self.file, "--", "cat", env={"TMPDIR": str(self.directory / "missing")})
        self.assertEqual(run.json("type"), ("reset",))

    def test_commands_wait_for_their_source_and_notify_systemd(self):
        late, managers = self.directory / "late.db", []
        lines = [("notify", "run", "--", "true"), (f"@{self.directory}", "serve", "--listen", 0), ("other", "tail")]
        for address, command, *rest in lines:
            managers.append(self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)))
            managers[-1].bind(address.replace("@", "\0"))
            started = self.start(KVWATCH, command, late, "--table", "users", "--wait-for-source", *rest, env={"NOTIFY_SOCKET": address})
            started.says("waiting, because .*does not exist")
            self.assertRaises(BlockingIOError, managers[-1].recv, 99, socket.MSG_DONTWAIT)
        self.copy(self.file, "copy")
        os.rename("copy", late)
        for manager in managers:
            manager.settimeout(LIMIT)
            self.assertEqual(manager.recv(99), b"READY=1\n")


class ScheduleTest(ServiceTest):
    def test_changes_shorten_the_pause_to_a_second(self):
        run, times = self.run_script(*self.at_once), []

        def has_failed_often():
            self.next_input(run)
            self.set("a", len(times))
            times.append(time.monotonic())
            self.end(1)
            return len(times) == 10

        # The full pauses would add up to more than 90 seconds.
        eventually(has_failed_often)
        for (earlier, later), pause in zip(itertools.pairwise(times), [0.25, 0.5] + [1] * 7, strict=True):
            self.assertGreaterEqual(later - earlier, pause)

    def test_the_default_delay_does_not_cancel_settle(self):
        starting = self.run_script(self.file, "--settle", "1h")
        run = self.run_script(*self.resumable, "--settle", "2.5s")
        before = time.monotonic()
        self.set("a", 1)
        self.next_input(run)
        self.assertGreaterEqual(time.monotonic() - before, 2.5)
        self.assertEqual(self.next_input(starting)[0], "reset")

    def test_an_unchanged_whole_state_starts_no_run(self):
        self.sql("INSERT INTO users VALUES(1, 'ada', 'old')")
        self.kvwatch("install", self.file, "--table", "users", "--columns", "name")
        self.set("a", 1)
        run = self.run_script(self.file, "--whole-state", "--settle", "0")
        self.assertEqual(self.next_input(run), ["reset", "a", "users/1", "ready"])
        self.end()
        tail = self.tail(self.file)
        # The round trips give `run` the time to start a needless run.
        for _ in range(5):
            self.sql("UPDATE users SET password = random()")
            with self.connect() as connection:
                connection.executescript("BEGIN IMMEDIATE; DELETE FROM settings; INSERT INTO settings VALUES('a', 1); COMMIT")
            self.set("a", 1)
            tail.line()
        self.sql("UPDATE settings SET name = 'b'")
        self.assertEqual(self.next_input(run), ["reset", "b", "users/1", "ready"])

    def test_a_whole_state_repeats_after_failures_and_restarts(self):
        run = self.run_script(*self.resumable, "--whole-state")
        self.assertEqual(self.next_input(run), ["reset", "ready"])
        self.end()
        self.set("bad", 1)
        while "bad" in (lines := self.next_input(run)):
            self.sql("DELETE FROM settings")
            self.end(1)
        self.assertEqual(lines, ["reset", "ready"])
        self.end()
        eventually(lambda: not self.record.exists())
        self.assertIn("uses this file", self.kvwatch("run", *self.resumable, "--whole-state", "--", "true", status=1))
        run.terminate()
        self.assertEqual(self.next_input(self.run_script(*self.resumable, "--whole-state")), ["reset", "ready"])
