"""The commands after `kvwatch migrate` has dropped one of the installed tables."""

import os
import re
import shlex
import shutil
import subprocess
import sys

from processes import KVWATCH, LIMIT, CommandTest

DROP = "DROP TABLE users"
CREATE = "CREATE TABLE users(id INTEGER PRIMARY KEY, name, password)"
WARNING = "a migration has dropped table `users`"


class DroppedTableTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.set("a", 1)
        self.sql("INSERT INTO users VALUES(1, 'ann', 'secret')")
        self.sql("CREATE TABLE other(id)")
        self.kvwatch("install", self.file, "--table", "settings")
        self.kvwatch("install", self.file, "--table", "users", "--columns", "name")

    def migrate(self, sql, status=0):
        program = f"import sqlite3, sys; sqlite3.connect(sys.argv[1], {LIMIT}).executescript(sys.argv[2]); sys.exit({status})"
        return self.kvwatch("migrate", self.file, "--", sys.executable, "-c", program, self.file, sql, status=status)

    def once(self, *flags, status=0):
        return self.kvwatch("tail", self.file, "--once", *flags, status=status)

    def assert_is_missing(self, *flags):
        self.assertIn("`users` was dropped or renamed", self.once(*flags, status=1))

    def test_once_prints_the_other_tables(self):
        for more in ["", "VACUUM", "CREATE TABLE new(id, title)", "ALTER TABLE other RENAME TO new"]:
            with self.subTest(more):
                self.setUp()
                migrated = self.migrate(f"{DROP}; {more}")
                self.assertRegex(self.once(), f"(?s)settings/a.*{WARNING}")
                self.assertIn(WARNING, migrated)
                self.migrate("CREATE TABLE later(id)")
                self.once()

    def test_column_names_suggest_no_rename(self):
        for more in [CREATE.replace("users", "brands"), "ALTER TABLE settings ADD id; ALTER TABLE settings ADD password"]:
            self.setUp()
            self.migrate(f"{DROP}; {more}")
            self.assertIn(WARNING, self.once())
            self.assertIn("chosen columns", self.once("--table", "other", status=1))

    def test_migrate_names_the_possible_copy(self):
        said = self.migrate(f"CREATE TABLE people AS SELECT * FROM users; {DROP}")
        self.assertRegex(said, "`people` may be its new name.*kvwatch remove")

    def test_a_clean_drop_warns_once(self):
        self.assertEqual(self.migrate(DROP).count("`users`"), 1)

    def test_the_remedy_for_missing_triggers_works(self):
        program = (
            f"import os, resource, sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript('{DROP}');"
            "resource.prlimit(os.getppid(), resource.RLIMIT_FSIZE, (0, 0))"
        )
        line = [KVWATCH, "migrate", self.file, "--", sys.executable, "-c", program, self.file]
        # SIGXFSZ stays ignored, so writes fail as on a full disk.
        done = subprocess.run(line, restore_signals=False, capture_output=True, text=True, timeout=LIMIT, check=False)
        remedy = re.search("triggers are missing: run `kvwatch (.*)`", done.stderr)[1]
        self.assertIn("settings: logged", self.kvwatch(*shlex.split(remedy)))

    def test_an_added_table_needs_a_restart(self):
        flags = ["--state", "--position", self.directory / "position"]
        self.once(*flags)
        self.set("unread", 1)
        self.migrate("ALTER TABLE users RENAME TO people")
        install = ["install", self.file, "--table", "people", "--columns", "name"]
        self.assertIn("need a restart", self.kvwatch(*install))
        self.assertNotIn("need a restart", self.kvwatch(*install))
        self.kvwatch("remove", self.file, "--table", "users", "--forget-columns")
        self.assertRegex(self.once(*flags, status=1), "name a new file.*still exist")
        self.assertRegex(self.once(*flags, "--table", "settings"), '"put".*settings/unread')
        self.assertIn('"row":{"id":1,"name":"ann"}', self.once("--state", "--position", self.directory / "new"))

    def test_a_reader_without_write_access_continues(self):
        # The read-only mode refuses chosen columns.
        self.kvwatch("remove", self.file, "--table", "users", "--forget-columns")
        self.kvwatch("install", self.file, "--table", "users")
        self.migrate(DROP)
        for file in self.directory.iterdir():
            file.chmod(0o444)
        # Root may write any file, and another user may not reach the build directory.
        user = 65534 if os.getuid() == 0 else None
        self.directory.chmod(0o755)
        line = [shutil.copy(KVWATCH, self.directory), "tail", self.file, "--once"]
        done = subprocess.run(line, user=user, capture_output=True, text=True, timeout=LIMIT, check=False)
        self.assertRegex(done.stdout + done.stderr, f"(?s)settings/a.*{WARNING}.*read-only mode")
        self.assertEqual(done.returncode, 0)

    def test_a_resumed_state_gets_the_other_tables(self):
        flags = ["--state", "--position", self.directory / "position"]
        self.once(*flags)
        self.migrate(DROP)
        run = self.start(KVWATCH, "run", self.file, *flags, "--", "cat")
        self.assertEqual([run.json("type"), run.json("type", "key")], [("reset",), ("state", "settings/a")])
        run.says(WARNING)

    def test_a_running_state_drops_its_rows(self):
        tail = self.tail(self.file, "--state")
        while tail.json("key") != ("users/1",):
            pass
        self.migrate(DROP)
        while tail.json("key") != ("settings/a",):
            pass
        self.assertNotEqual(tail.json("key"), ("users/1",))
        tail.says(WARNING)

    def test_a_server_keeps_its_last_rows(self):
        server = self.serve(self.file, "--table", "users")
        self.migrate(DROP)
        server.says("`users` was dropped or renamed")
        tail = self.tail(server.url, "--state")
        self.assertEqual([tail.json("type", "key") for _ in range(2)], [("reset", None), ("state", "users/1")])

    def test_it_returns_with_its_chosen_columns(self):
        flags = ["--state", "--position", self.directory / "position"]
        self.migrate(DROP)
        self.once(*flags)
        self.migrate(f"{CREATE}; INSERT INTO users VALUES(2, 'bob', 'secret')")
        self.assertIn('"row":{"id":2,"name":"bob"}', self.once(*flags))
        self.sql(DROP)
        self.assert_is_missing()

    def test_a_named_table_stays_missing(self):
        self.migrate(DROP)
        for flags in [["--table", "users"], ["--prefix", "users/"], ["--key", "users=name"]]:
            self.assert_is_missing(*flags)

    def test_a_failed_migration_confirms_no_drop(self):
        self.migrate(DROP, status=3)
        self.assert_is_missing()
        self.migrate("")
        self.assert_is_missing()

    def test_a_renamed_table_stays_missing(self):
        rename = "ALTER TABLE users RENAME TO people; ALTER TABLE people RENAME name TO login"
        copy = "CREATE TABLE new(id INTEGER PRIMARY KEY, login); INSERT INTO new SELECT id, 'ann' FROM"
        for sql, name in [
            (f"{copy} users; {DROP}", "new"),
            (f"{rename}; {copy} people; DROP TABLE people; ALTER TABLE new RENAME TO people", "people"),
            (rename, "people"),
            (f"{rename}; VACUUM", "people"),
            (f"CREATE TABLE people AS SELECT * FROM users; CREATE TABLE new(id PRIMARY KEY); {DROP}", "new"),
            ("DROP TABLE other; ALTER TABLE users RENAME TO other", "other"),
            ("DROP TABLE other; ALTER TABLE users RENAME TO other; VACUUM", "other"),
        ]:
            with self.subTest(sql):
                self.setUp()
                self.migrate(sql)
                self.assert_is_missing()
                self.assertIn("chosen columns", self.once("--table", name, status=1))
