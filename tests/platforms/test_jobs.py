"""The README's jobs, and the cases in which systems differ. It needs only Python 3.10 or newer, on any system.

KVWATCH=target/debug/kvwatch python3 tests/platforms/test_jobs.py
"""

import base64
import contextlib
import hmac
import json
import os
import pathlib
import re
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
import unittest
import urllib.request

KVWATCH = os.path.abspath(os.environ["KVWATCH"])
IS_WINDOWS = sys.platform == "win32"
HANG = 60

CAT = [sys.executable, "-c", "import sys; sys.stdout.buffer.write(sys.stdin.buffer.read())"]
# A proxy of the user must not see requests to loopback.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def base64url(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=")


def sign(secret, **claims):
    message = b".".join(base64url(json.dumps(part).encode()) for part in [{"alg": "HS256"}, claims])
    return (message + b"." + base64url(hmac.digest(secret, message, "sha256"))).decode()


class Running:
    """A command whose output and messages go to one file."""

    def __init__(self, words, directory, environment):
        handle, name = tempfile.mkstemp(dir=directory, suffix=".log")
        self.log = pathlib.Path(name)
        streams = {"stdin": subprocess.DEVNULL, "stdout": handle, "stderr": handle}
        self.process = subprocess.Popen([KVWATCH, *words], cwd=directory, env=environment, **streams)
        os.close(handle)

    def output(self):
        return self.log.read_text(encoding="utf-8", errors="replace")

    def prints(self, pattern):
        deadline = time.monotonic() + HANG
        while True:
            has_ended = self.process.poll() is not None
            if found := re.search(pattern, self.output()):
                return found
            assert not has_ended and time.monotonic() < deadline, f"no {pattern} in: {self.output()[-2000:]}"
            time.sleep(0.02)

    def ends(self, status=0):
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(HANG)
        assert self.process.returncode == status, f"status {self.process.returncode}: {self.output()[-2000:]}"
        return self.output()

    def kill(self):
        self.process.kill()
        self.process.wait()


class Case(unittest.TestCase):
    def setUp(self):
        # On Windows, the command of a killed `run` may still use the directory.
        directory = tempfile.TemporaryDirectory(prefix="kvwatch é ", ignore_cleanup_errors=True)
        self.addCleanup(directory.cleanup)
        self.directory = pathlib.Path(directory.name)
        self.environment = dict(os.environ)
        self.sql("CREATE TABLE todos(id INTEGER PRIMARY KEY, user_id TEXT, title TEXT)")

    def connect(self):
        return contextlib.closing(sqlite3.connect(self.directory / "app.db", timeout=HANG, isolation_level=None))

    def sql(self, statements):
        with self.connect() as connection:
            connection.executescript(statements)

    def insert(self, title, user=7):
        self.sql(f"INSERT INTO todos VALUES(NULL, {user}, '{title}')")

    def start(self, line, *words):
        running = Running([*line.split(), *words], self.directory, self.environment)
        self.addCleanup(running.kill)
        return running

    def install(self):
        self.start("install app.db --table todos").ends()

    def serve(self, flags):
        server = self.start(f"serve app.db --listen 127.0.0.1:0 {flags}")
        return server.prints(r"listening on (http://\S+/)\s")[1]

    def follow(self, flags=""):
        tail = self.start(f"tail app.db --table todos --state {flags}")
        tail.prints('"ready"')
        return tail


class Readme(Case):
    def test_runs_a_command_on_a_change(self):
        run = self.start("run app.db --table todos --", *CAT)
        run.prints('"type":"reset"')
        self.insert("milk")
        run.prints('"key":"todos/1","row":{"id":1,"user_id":"7","title":"milk"}')

    def test_serves_each_user_their_own_rows(self):
        secret = os.urandom(32).hex().encode()
        (self.directory / "secret").write_bytes(secret)
        url = self.serve("--grant todos.user_id=token.sub --jwt-key-file secret --jwt-audience shop")
        with HTTP.open(url + "v1/kvwatch.js", timeout=HANG) as module:
            self.assertIn(b"LiveMap", module.read())
        self.environment["KVWATCH_TOKEN"] = sign(secret, sub="7", aud="shop", exp=int(time.time()) + 3600)
        client = self.start(f"tail {url} --state")
        client.prints('"ready"')
        self.insert("green tea", user=8)
        self.insert("milk", user=7)
        client.prints("milk")
        self.assertNotIn("green tea", client.output())


class Followers(Case):
    def test_commands_work_beside_a_server(self):
        self.install()
        client = self.start(f"tail {self.serve('--table todos')} --state")
        client.prints('"ready"')
        tail = self.follow()
        self.install()
        alter = "import sqlite3; sqlite3.connect('app.db', timeout=60).execute('ALTER TABLE todos ADD due')"
        self.start("migrate app.db --", sys.executable, "-c", alter).ends()
        self.sql("INSERT INTO todos(title, due) VALUES('milk', 'today')")
        tail.prints('"due":"today"')
        client.prints("due.*today")

    def write_beside_a_follower(self, journal, connection_per_write):
        self.sql(f"PRAGMA journal_mode = {journal}")
        tail = self.follow()
        insert = "PRAGMA synchronous = OFF; INSERT INTO todos(title) VALUES('milk')"
        with self.connect() as connection:
            for _ in range(2000):
                # The last connection to close deletes the WAL.
                (self.sql if connection_per_write else connection.executescript)(insert)
            self.assertEqual(connection.execute("SELECT count(*) FROM todos").fetchone(), (2000,))
        tail.prints('"todos/2000"')

    def test_follower_fails_no_write_with_a_journal(self):
        self.install()
        self.write_beside_a_follower("DELETE", connection_per_write=False)

    def test_reader_fails_no_write_with_a_journal(self):
        self.write_beside_a_follower("DELETE", connection_per_write=False)

    def test_follower_fails_no_write_with_a_wal(self):
        self.install()
        self.write_beside_a_follower("WAL", connection_per_write=True)

    def test_reader_fails_no_write_with_a_wal(self):
        self.write_beside_a_follower("WAL", connection_per_write=True)


@unittest.skipIf(IS_WINDOWS, "suspends the follower with a signal")
class LateFileTimes(Case):
    """Models a system on which commits change neither the sizes nor the times of the files."""

    def commit_without_a_trace(self, connection):
        tail = self.follow("--stale-after 1s")
        # After this long, a follower has no reason left to expect a commit. A shorter rest only weakens the test.
        time.sleep(13)
        files = {path: path.stat() for path in self.directory.glob("app.db*")}
        while True:
            tail.process.send_signal(signal.SIGSTOP)
            os.waitpid(tail.process.pid, os.WUNTRACED)
            try:
                connection.executescript("PRAGMA busy_timeout = 0; INSERT INTO todos(title) VALUES('milk')")
                break
            except sqlite3.OperationalError as error:
                # The signal has caught the follower within a read.
                self.assertIn("locked", str(error))
                tail.process.send_signal(signal.SIGCONT)
                time.sleep(0.02)
        for path, before in files.items():
            os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
        tail.process.send_signal(signal.SIGCONT)
        tail.prints("milk")

    @contextlib.contextmanager
    def unstamped(self):
        """Restores the time of an idle database after a write. A follower that sees the write only weakens the test."""
        time.sleep(8)
        database = self.directory / "app.db"
        before = database.stat()
        with self.connect() as connection:
            connection.execute("PRAGMA synchronous = OFF")
            yield connection, lambda: os.utime(database, ns=(before.st_atime_ns, before.st_mtime_ns))

    def test_sync_finds_a_commit(self):
        self.install()
        self.insert("milk")
        url = self.serve("--table todos --stale-after 1h")
        with self.unstamped() as (connection, restore_time):
            connection.execute("UPDATE todos SET title = 'rice'")
            restore_time()
        with HTTP.open(url + "v1/watch?state=true&_sync=true", timeout=HANG) as stream:
            self.assertIn(b"rice", next(line for line in stream if b"todos/1" in line))

    def test_uncommitted_pages_prove_nothing(self):
        self.insert("milk")
        self.sql("CREATE TABLE filler AS SELECT zeroblob(400000) AS bytes")
        tail = self.follow("--stale-after 2s")
        with self.unstamped() as (connection, restore_time):
            # The small cache spills the old title into the file.
            connection.executescript("""
                UPDATE todos SET title = 'rice'; PRAGMA cache_size = 1;
                BEGIN; UPDATE todos SET title = 'milk'; UPDATE filler SET bytes = randomblob(400000)""")
            restore_time()
            tail.prints("locked")
        tail.prints("rice")

    def test_reader_finds_a_commit_with_a_journal(self):
        with self.connect() as connection:
            self.commit_without_a_trace(connection)

    def test_follower_finds_a_commit_with_a_journal(self):
        self.install()
        with self.connect() as connection:
            self.commit_without_a_trace(connection)

    def test_reader_finds_a_commit_with_a_wal(self):
        with self.connect() as connection:
            # After a checkpoint, a commit overwrites the WAL from its start, and leaves its size.
            connection.executescript("PRAGMA journal_mode = WAL; CREATE TABLE other(v); PRAGMA wal_checkpoint(RESTART)")
            self.commit_without_a_trace(connection)


class Programs(Case):
    def add_script(self, name):
        """Installs a script as npm does: for Windows, beside one for Unix that has no ending."""
        scripts = self.directory / "my scripts"
        scripts.mkdir()
        (scripts / name).write_text('#!/bin/sh\necho "script got $1"\n', newline="\n")
        (scripts / name).chmod(0o755)
        (scripts / f"{name}.cmd").write_text("@echo script got %1\n", newline="\r\n")
        self.environment["PATH"] = f"{scripts}{os.pathsep}{os.environ['PATH']}"

    def test_run_finds_a_script_in_path(self):
        self.add_script("builder")
        self.assertIn("script got all", self.start("run app.db --table todos --once -- builder all").ends())

    def test_migrate_finds_a_script_in_path(self):
        self.add_script("builder")
        self.install()
        self.assertIn("script got all", self.start("migrate app.db -- builder all").ends())

    def test_missing_program_fails_the_start(self):
        output = self.start("run app.db --table todos -- no-such-program").ends(1)
        self.assertIn("cannot find the program", output)

    def test_file_without_an_interpreter_fails_the_start(self):
        (self.directory / "reload.js").write_text("")
        self.assertIn("interpreter", self.start("run app.db --table todos -- ./reload.js").ends(1))


class Positions(Case):
    def resume(self, command):
        """Starts a command on an existing position, and waits until it passes changes on."""
        self.install()
        self.start("tail app.db --position at --once").ends()
        running = self.start(f"{command} app.db --position at", *(["--", *CAT] if command == "run" else []))
        self.insert("milk")
        running.prints("milk")
        return running

    def outlast_a_reader(self, command):
        running = self.resume(command)
        with self.open_position():
            self.insert("tea")
            running.prints("another program has .* open" if IS_WINDOWS else "tea")
        self.insert("rice")
        running.prints("rice")
        self.assertIn('"tea"', running.output())

    def open_position(self):
        deadline = time.monotonic() + HANG
        while True:
            try:
                return open(self.directory / "at", "rb")
            except PermissionError:
                # Windows refuses while the file is being replaced.
                self.assertLess(time.monotonic(), deadline)

    def test_tail_outlasts_a_reader_of_its_position(self):
        self.outlast_a_reader("tail")

    def test_run_outlasts_a_reader_of_its_position(self):
        self.outlast_a_reader("run")

    def test_one_command_uses_a_position(self):
        first = self.resume("tail")
        self.assertIn("uses this file", self.start("tail app.db --position at --once").ends(1))
        first.kill()
        self.insert("tea")
        self.assertIn('"tea"', self.start("tail app.db --position at --once").ends())
        self.assertEqual([path.name for path in self.directory.glob("at*")], ["at"])

    def run_incrementally(self):
        output = self.start("run app.db --table todos --incremental --position at --once --", *CAT).ends()
        lines = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
        return [f"{line['type']} {line.get('key', '')}".strip() for line in lines]

    def test_incremental_run_passes_only_the_difference(self):
        self.insert("milk")
        self.insert("tea")
        self.assertEqual(self.run_incrementally(), ["reset", "state todos/1", "state todos/2", "ready"])
        self.sql("INSERT INTO todos(title) VALUES('rice'); DELETE FROM todos WHERE id = 1")
        self.assertEqual(self.run_incrementally(), ["delete todos/1", "put todos/3"])
        self.assertEqual(self.run_incrementally(), [])

    def test_incremental_run_replaces_a_damaged_ledger(self):
        self.install()
        self.insert("milk")
        self.run_incrementally()
        (self.directory / "at-kvwatch-ledger").write_bytes(b"damaged" * 1000)
        self.assertEqual(self.run_incrementally(), ["reset", "state todos/1", "ready"])


if __name__ == "__main__":
    unittest.main(verbosity=2)
