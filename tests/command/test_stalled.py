"""`kvwatch tail` with a slow reader, so that a kill or a restore comes in the middle of its output."""

import contextlib
import json
import os
import threading

from processes import KVWATCH, LIMIT
from test_command import PositionTest


class StalledTest(PositionTest):
    def setUp(self):
        super().setUp()
        self.kvwatch("install", self.file, "--table", "settings")
        self.backup, self.line = self.directory / "backup", [self.file, "--position", self.directory / "position"]

    def stalled(self, *arguments, is_full=False):
        """Starts a `tail` whose pipe is read only on demand. Returns it, and a function that reads up to a type."""
        reader, writer = os.pipe()
        output = self.enterContext(open(reader, "rb"))
        if is_full:
            os.set_blocking(writer, False)
            with contextlib.suppress(BlockingIOError):
                while True:
                    os.write(writer, b'{"type":"start"}\n')
            os.set_blocking(writer, True)
        tail = self.start(KVWATCH, "tail", *arguments, stdout=writer)
        os.close(writer)
        limit = threading.Timer(LIMIT, tail.process.kill)
        limit.start()
        self.addCleanup(limit.cancel)

        def until(*types):
            found = next((it for it in map(json.loads, output) if it["type"] in types), None)
            self.assertTrue(found, tail.messages)
            return found

        return tail, until

    def fill(self):
        """Adds more rows than a pipe holds."""
        self.sql("WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n LIMIT 9999) REPLACE INTO settings SELECT n, n FROM n")

    def set_small_and_large(self):
        self.sql("INSERT INTO settings VALUES('small', 1), ('large', ?)", "x" * 1_000_000)

    def test_a_torn_state_brings_a_reset(self):
        self.fill()
        for flags in [[], ["--state"]]:
            (self.directory / "position").unlink(missing_ok=True)
            tail, until = self.stalled(*self.line, "--state")
            until("state")
            tail.kill()
            tail = self.resume(*self.line, *flags)
            self.set("a", 1)
            unhandled = "changes are missing, because the last reset was not handled"
            self.assertEqual(tail.json("reason"), ("the last state is incomplete" if "--state" in flags else unhandled,))
            tail.kill()

    def test_torn_changes_come_again(self):
        server = self.serve(self.file, "--table", "settings")
        for line in [self.line, [server.url, "--position", self.directory / "remote"]]:
            self.sql("DELETE FROM settings")
            tail, until = self.stalled(*line)
            tail.says("watching")
            self.set_small_and_large()
            until("put")
            tail.kill()
            tail = self.resume(*line)
            while (found := tail.json("type", "key"))[0] == "delete":
                pass
            self.assertEqual([found, tail.json("type", "key")], [("put", "settings/small"), ("put", "settings/large")])

    def test_a_slow_reader_gets_a_remote_backlog(self):
        self.fill()
        url = self.serve(self.file, "--table", "settings").url
        line = [url, "--position", self.directory / "remote"]
        self.tail(*line).terminate()
        stalled = {"start": self.stalled(*line, is_full=True), "state": self.stalled(url, "--state"), "changes": self.stalled(url)}
        stalled["state"][1]("state")
        stalled["changes"][0].says("watching")
        # These exceed the local history. The witness tells when they have arrived.
        witness, keys = self.tail(url), [f"large{nth}" for nth in range(37)]
        for key in keys:
            self.set(key, "x" * 1_000_000)
            witness.line()
        for stalled_in, (tail, until) in stalled.items():
            with self.subTest(stalled_in):
                for key in keys[:4 if stalled_in == "changes" else 1]:
                    self.assertEqual(until("put", "reset").get("key"), f"settings/{key}")
                tail.kill()
                if stalled_in == "changes":
                    self.assertEqual("".join(tail.messages).count("watching"), 1, "the backlog was requested again")

    def test_a_restore_after_torn_changes_brings_a_reset(self):
        tail, until = self.stalled(*self.line)
        tail.says("watching")
        self.copy(self.file, self.backup)
        self.set_small_and_large()
        until("put")
        tail.kill()
        self.copy(self.backup, self.file)
        for expected in ["reset", "put"]:
            tail = self.resume(*self.line)
            self.set("a", expected)
            self.assertEqual((tail.json("type"), tail.terminate()), ((expected,), 0))

    def test_a_restore_during_a_state_brings_another(self):
        self.fill()
        tail, until = self.stalled(self.file, "--state")
        until("ready")
        tail.says("watching")
        self.copy(self.file, self.backup)
        self.sql("ALTER TABLE settings ADD COLUMN note")
        until("state")
        self.copy(self.backup, self.file)
        tail.says("restored")
        until("ready")
        self.set("a", 1)
        self.assertEqual(until("reset", "put")["type"], "reset")

    def test_a_restore_behind_a_lag_ends_nothing(self):
        self.copy(self.file, self.backup)
        tail, until = self.stalled(self.file, "--state")
        tail.says("watching")
        self.fill()
        until("put")
        self.sql("ALTER TABLE settings ADD COLUMN note")
        tail.says("must read the rows again")
        self.copy(self.backup, self.file)
        tail.says("restored")
        until("ready")

    def test_added_tables_get_their_state(self):
        self.sql("PRAGMA journal_mode = DELETE")
        self.sql("INSERT INTO users VALUES(1, 'ann', 'secret')")
        tail, until = self.stalled(self.file, "--state")
        tail.says("watching")
        self.kvwatch("install", self.file, "--table", "users")
        self.set("a", 1)
        until("put")
        # Unlike a backup, a plain copy looks like no migration.
        with self.connect() as lock:
            lock.execute("BEGIN IMMEDIATE")
            self.backup.write_bytes(self.file.read_bytes())
        self.backup.replace(self.file)
        tail.says("(?s)replaced.*watching")
        self.sql("INSERT INTO users VALUES(2, 'bob', 'secret')")
        self.assertEqual([until("state", "put")["key"] for _ in range(2)], ["settings/a", "users/1"])
