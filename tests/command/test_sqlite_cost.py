"""What following a SQLite file costs, in bytes that the command reads. It needs Linux's /proc."""

import contextlib
import os
import pathlib
import signal
import subprocess
import sys

import teams
from processes import CommandTest

TABLE_BYTES = 4_000_000


def bytes_read(text):
    return int(text.split("rchar:")[1].split()[0])


class CostTest(CommandTest):
    def fill(self, journal):
        self.sql(f"PRAGMA journal_mode = {journal}")
        self.sql("INSERT INTO users(id, name) VALUES(1, ''), (2, zeroblob(?))", TABLE_BYTES)

    def scans_until_synced(self, server):
        with contextlib.closing(teams.Stream(server.url, "", state="false", _sync="true")) as stream:
            self.assertTrue(stream.next()[1]["synced"])
        return bytes_read(pathlib.Path(f"/proc/{server.process.pid}/io").read_text()) / TABLE_BYTES

    def check_commit(self, journal):
        self.fill(journal)
        writer = self.enterContext(self.connect())
        writer.execute("UPDATE users SET name = 'a' WHERE id = 1")
        server = self.serve(self.file, "--table", "users")
        before = self.scans_until_synced(server)
        # With a rollback journal, this keeps every reader out.
        writer.execute("BEGIN EXCLUSIVE")
        self.assertLess(self.scans_until_synced(server) - before, 0.5)
        writer.executescript("UPDATE users SET name = 'b' WHERE id = 1")
        scans = [round(self.scans_until_synced(server) - before) for _ in range(6)]
        # Polls within the commit can see its write, and then its index.
        self.assertIn(scans[-1], [1, 2, 3])

    def test_a_journal_is_scanned_only_after_commits(self):
        self.check_commit("DELETE")

    def test_a_wal_is_scanned_only_after_commits(self):
        self.check_commit("WAL")

    def test_a_closed_wal_is_not_scanned_again(self):
        self.fill("WAL")
        os.utime(self.file, (0, 0))
        server = self.serve(self.file, "--table", "users")
        scans = [self.scans_until_synced(server) for _ in range(3)]
        with self.connect() as reader:
            reader.execute("PRAGMA schema_version")
            scans.append(self.scans_until_synced(server))
        scans.append(self.scans_until_synced(server))
        self.assertLess(scans[-1] - scans[0], 0.5)

    def test_a_rebuilt_index_causes_no_scan(self):
        """Each reader rebuilds the index of a killed writer's WAL. Two followers would keep each other reading."""
        self.fill("WAL")
        write = "c = sqlite3.connect(sys.argv[1]); c.execute('INSERT INTO settings VALUES(1, 1)'); c.commit(); os._exit(0)"
        subprocess.run([sys.executable, "-c", f"import os, sqlite3, sys; {write}", self.file], check=True)
        server = self.serve(self.file, "--table", "users")
        before = [self.scans_until_synced(server) for _ in range(4)][-1]
        os.truncate(f"{self.file}-shm", 0)
        after = [self.scans_until_synced(server) for _ in range(4)][-1]
        # Only the missing index causes one.
        self.assertEqual(round(after - before), 1)

    def test_migrate_reads_no_table(self):
        self.fill("WAL")
        self.kvwatch("install", self.file, "--table", "settings")
        self.assertLess(bytes_read(self.kvwatch("migrate", self.file, "--", "sh", "-c", "cat /proc/$PPID/io")), TABLE_BYTES)

    def test_copy_with_equal_time_and_header_shows(self):
        self.sql("PRAGMA journal_mode = DELETE")
        self.sql("INSERT INTO users(id, name) VALUES(1, 'first')")
        os.utime(self.file, (0, 0))
        server = self.serve(self.file, "--table", "users")
        server.process.send_signal(signal.SIGSTOP)
        file = pathlib.Path(self.file)
        file.write_bytes(file.read_bytes().replace(b"first", b"other"))
        os.utime(self.file, (0, 0))
        server.process.send_signal(signal.SIGCONT)
        self.scans_until_synced(server)
        self.assertIn("other", self.kvwatch("tail", server.url, "--once"))
