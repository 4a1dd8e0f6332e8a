"""What following a SQLite file costs, in reads and descriptors. It needs Linux's /proc."""

import contextlib
import os
import pathlib
import signal
import subprocess
import sys

import teams
from processes import CommandTest, eventually

TABLE_BYTES = 4_000_000
# This appends 2,500 frames before its commit. Many small rows would overwrite a frame, and later frames would have no salt.
IMPORT = "INSERT INTO imported VALUES(zeroblob(2500 * 4096))"
# Enough for many polls and scans, but not for the frames of one import.
FEW_READS = 1000
WRITER = """
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
for line in sys.stdin:
    connection.execute(line).fetchall()
    print("done", flush=True)
"""


def bytes_read(text):
    return int(text.split("rchar:")[1].split()[0])


def sync(server):
    with contextlib.closing(teams.Stream(server.url, "", state="false", _sync="true")) as stream:
        assert stream.next()[1]["synced"]


def read_calls(server):
    return int(pathlib.Path(f"/proc/{server.process.pid}/io").read_text().split("syscr:")[1].split()[0])


def open_files(server):
    names = []
    for descriptor in pathlib.Path(f"/proc/{server.process.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            names.append(descriptor.readlink().name)
    return names


@contextlib.contextmanager
def stopped(server):
    server.process.send_signal(signal.SIGSTOP)
    os.waitpid(server.process.pid, os.WUNTRACED)
    yield
    server.process.send_signal(signal.SIGCONT)


class CostTest(CommandTest):
    def fill(self, journal):
        self.sql(f"PRAGMA journal_mode = {journal}")
        self.sql("INSERT INTO users(id, name) VALUES(1, ''), (2, zeroblob(?))", TABLE_BYTES)

    def scans_until_synced(self, server):
        sync(server)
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


class DescriptorTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.sql("PRAGMA journal_mode = DELETE")
        self.old = self.directory / "old.db"
        self.new = self.directory / "new.db"
        self.copy(self.file, self.new)

    def check_kept_until_deleted(self, server, last_name):
        for _ in range(3):
            sync(server)
        self.assertIn("old.db", " ".join(open_files(server)))
        last_name.unlink()
        sync(server)
        self.assertNotIn("old.db", " ".join(open_files(server)))

    def serve_and_move_aside(self):
        server = self.serve(self.file, "--table", "users")
        with stopped(server):
            self.file.rename(self.old)
            self.new.rename(self.file)
        return server

    def test_moved_file_is_kept_until_deleted(self):
        self.check_kept_until_deleted(self.serve_and_move_aside(), self.old)

    def test_hard_link_keeps_the_descriptor(self):
        backup = self.directory / "backup.db"
        backup.hardlink_to(self.file)
        server = self.serve_and_move_aside()
        self.old.unlink()
        self.check_kept_until_deleted(server, backup)

    def test_former_link_target_is_kept_until_deleted(self):
        self.file.rename(self.old)
        self.file.symlink_to(self.old)
        server = self.serve(self.file, "--table", "users")
        link = self.directory / "link"
        link.symlink_to(self.new)
        link.rename(self.file)
        self.check_kept_until_deleted(server, self.old)

    def test_file_without_a_successor_is_freed(self):
        server = self.serve(self.file, "--table", "users")
        self.file.rename(self.old)
        server.says("No such file")
        self.assertIn("old.db", open_files(server))
        self.old.unlink()
        eventually(lambda: "old.db (deleted)" not in open_files(server))


class ImportTest(CommandTest):
    """Another process imports into a table that is not watched."""

    def setUp(self):
        super().setUp()
        self.start_writer()
        self.write("CREATE TABLE imported(v); INSERT INTO users(id) VALUES(1)")
        self.server = self.serve(self.file, "--table", "users")

    def start_writer(self, locking="NORMAL"):
        line = [sys.executable, "-c", WRITER, self.file]
        self.writer = self.enterContext(subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        self.write(f"PRAGMA locking_mode = {locking}; PRAGMA cache_size = 10; PRAGMA wal_autocheckpoint = 0")

    def kill_writer(self):
        self.writer.kill()
        self.writer.wait()

    def write(self, statements):
        for statement in statements.split(";"):
            print(statement, file=self.writer.stdin, flush=True)
            self.assertEqual(self.writer.stdout.readline(), "done\n")

    def settle(self):
        """Waits for a scan, and for a poll after it."""
        sync(self.server)
        sync(self.server)

    def check_few_reads(self, statements):
        self.settle()
        before = read_calls(self.server)
        self.write(statements)
        self.settle()
        self.assertLess(read_calls(self.server) - before, FEW_READS)

    def rows(self):
        sync(self.server)
        return self.kvwatch("tail", self.server.url, "--once")

    def test_growing_import_takes_few_reads(self):
        self.write("BEGIN")
        for _ in range(3):
            self.check_few_reads(IMPORT)

    def test_unchanged_wal_takes_few_reads(self):
        # Without a commit in the WAL, scans repeat until its time proves them current.
        self.write(f"PRAGMA wal_checkpoint(TRUNCATE); BEGIN; {IMPORT}")
        self.check_few_reads("SELECT 1")
        self.check_few_reads("ROLLBACK")

    def test_commits_after_a_rollback_take_few_reads(self):
        self.write(f"BEGIN; {IMPORT}; ROLLBACK")
        for name in ["first", "second"]:
            self.check_few_reads(f"UPDATE users SET name = '{name}'")
            self.assertIn(name, self.rows())

    def test_rollback_of_killed_writer_takes_few_reads(self):
        self.write(f"BEGIN; {IMPORT}; ROLLBACK; UPDATE users SET name = 'first'")
        self.settle()
        before = read_calls(self.server)
        self.kill_writer()
        os.utime(f"{self.file}-wal")
        self.settle()
        self.settle()
        self.assertLess(read_calls(self.server) - before, FEW_READS)

    def test_killed_import_is_searched_once(self):
        self.check_few_reads(f"BEGIN; {IMPORT}")
        self.kill_writer()
        self.settle()
        before = read_calls(self.server)
        self.settle()
        self.assertLess(read_calls(self.server) - before, FEW_READS)

    def test_commit_shows_after_overwritten_frames(self):
        self.write(f"BEGIN; UPDATE users SET name = 'first'; {IMPORT}")
        self.settle()
        self.write("UPDATE users SET name = 'second'; UPDATE imported SET v = randomblob(length(v))")
        self.settle()
        self.write("COMMIT")
        self.assertIn("second", self.rows())

    def test_exclusive_commit_shows_beside_an_old_index(self):
        self.write(f"BEGIN; {IMPORT}")
        self.kill_writer()
        self.settle()
        self.start_writer("EXCLUSIVE")
        self.write("UPDATE users SET name = 'exclusive'")
        self.kill_writer()
        self.assertIn("exclusive", self.rows())

    def check_unindexed_commit(self, first, then):
        """Leaves the files as a kill between the commit frame and the index does."""
        self.write(first)
        self.settle()
        self.write(f"{then}; UPDATE users SET name = 'recovered'")
        with stopped(self.server), open(f"{self.file}-shm", "r+b") as index:
            header = index.read(96)
            self.write("COMMIT")
            os.pwrite(index.fileno(), header, 0)
        self.settle()
        self.assertNotIn("recovered", self.rows())
        self.kill_writer()
        self.assertIn("recovered", self.rows())

    def test_unindexed_commit_shows_after_an_import(self):
        self.check_unindexed_commit(f"BEGIN; {IMPORT}", IMPORT)

    def test_unindexed_commit_shows_in_a_new_wal(self):
        self.check_unindexed_commit("PRAGMA wal_checkpoint(TRUNCATE)", "BEGIN")

    def test_unindexed_commit_shows_after_overwritten_frames(self):
        self.check_unindexed_commit(f"BEGIN; UPDATE users SET name = 'first'; {IMPORT}", "UPDATE imported SET v = randomblob(length(v))")

    def test_unindexed_commit_shows_after_a_savepoint(self):
        self.check_unindexed_commit(f"BEGIN; {IMPORT}; SAVEPOINT half; {IMPORT}", "ROLLBACK TO half")

    def test_unindexed_commit_shows_after_a_shorter_retry(self):
        self.check_unindexed_commit(f"BEGIN; {IMPORT}; {IMPORT}", f"ROLLBACK; BEGIN; {IMPORT}")
