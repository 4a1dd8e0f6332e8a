"""The triggers beside the applications that own a SQLite file. Python's SQLite is older than the command's."""

import fcntl
import signal
import sys
import time

import httpx
from processes import KVWATCH, LIMIT, CommandTest, eventually

REPLACE_COLUMN = """
    BEGIN; ALTER TABLE users RENAME name TO old; ALTER TABLE users ADD name;
    UPDATE users SET name = upper(old); ALTER TABLE users DROP old; COMMIT
"""


def is_locked(path):
    with path.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


class HostTest(CommandTest):
    def install(self, *tables):
        return self.kvwatch("install", self.file, *[f"--table={table}" for table in tables])

    def script(self, sql):
        with self.connect() as connection:
            connection.executescript(sql)

    def triggers(self, table):
        return self.sql("SELECT name FROM sqlite_master WHERE type = 'trigger' AND tbl_name = ?", table)

    def migration(self, sql, then="pass"):
        program = f"import os, sqlite3, sys, time\nsqlite3.connect(sys.argv[1], {LIMIT}).executescript(sys.argv[2])\n{then}"
        return ["migrate", self.file, "--", sys.executable, "-c", program, self.file, sql]

    def start_endless_migration(self):
        until_orphaned = "parent = os.getppid(); print(flush=True)\nwhile os.getppid() == parent: time.sleep(0.02)"
        migrate = self.start(KVWATCH, *self.migration("", until_orphaned))
        migrate.line()
        return migrate

    def declare_virtual_table(self, name):
        """Adds a virtual table whose module only the application has."""
        self.script(f"""PRAGMA writable_schema = ON; INSERT INTO sqlite_master
            VALUES('table', '{name}', '{name}', 0, 'CREATE VIRTUAL TABLE {name} USING theirs(a)')""")

    def test_refuses_shadow_tables(self):
        self.script("""
            CREATE VIRTUAL TABLE search USING fts5(a); CREATE VIRTUAL TABLE "My_Box" USING rtree(id, a, b);
            CREATE TABLE search_history(id INTEGER PRIMARY KEY); CREATE TABLE vec_chunks_0(id INTEGER PRIMARY KEY);
            CREATE TABLE page_content(id INTEGER PRIMARY KEY, a);
            CREATE VIRTUAL TABLE page USING fts5(a, content = 'page_content')
        """)
        self.declare_virtual_table("vec")
        offered = self.kvwatch("status", self.file) + self.kvwatch("install", self.file, status=1)
        for table in ["search_data", "search_content", "My_Box_node", "vec_chunks_0"]:
            self.assertNotIn(table, offered)
            self.assertIn("shadow table", self.kvwatch("install", self.file, "--table", table.lower(), status=1))
        self.install("search_history", "page_content")

    def test_a_start_frees_shadow_tables(self):
        for name, others in [("a", []), ("b", ["users"])]:
            self.sql(f"CREATE TABLE {name}_data(id INTEGER PRIMARY KEY)")
            self.install(f"{name}_data", *others)
            self.declare_virtual_table(name)
            tail = self.tail(self.file)
            self.assertEqual(self.triggers(f"{name}_data"), [])
            tail.terminate()
        self.assertNotIn("_data", self.kvwatch("status", self.file))

    def test_migrate_replaces_a_column(self):
        self.sql("INSERT INTO users VALUES(1, 'ann', 'secret')")
        self.assertIn("kvwatch migrate", self.kvwatch("install", self.file, "--table", "users", "--columns", "name"))
        tail = self.tail(self.file, "--state")
        self.kvwatch(*self.migration(REPLACE_COLUMN))
        while tail.json("row") != ({"id": 1, "name": "ANN"},):
            pass

    def test_migrate_restores_triggers_after_failures(self):
        self.kvwatch(*self.migration(REPLACE_COLUMN))
        self.install("users")
        self.kvwatch(*self.migration("DROP TABLE kvwatch_tables; DROP TABLE kvwatch_state", "sys.exit(7)"), status=7)
        self.assertTrue(self.triggers("users"))
        self.assertIn("cannot run", self.kvwatch("migrate", self.file, "--", self.directory / "none", status=1))
        self.assertTrue(self.triggers("users"))
        self.assertEqual(self.start_endless_migration().terminate(), 128 + signal.SIGTERM)
        self.assertTrue(self.triggers("users"))

    def test_migrate_outlasts_a_hangup(self):
        self.install("users")
        # The forwarded SIGTERM proves that `migrate` has all its handlers.
        script = f"trap 'kill -HUP $PPID; exit 3' TERM; trap '' HUP; kill $PPID; for _ in $(seq {LIMIT}0); do sleep 0.1; done"
        self.kvwatch("migrate", self.file, "--", "sh", "-c", script, status=3)
        self.assertTrue(self.triggers("users"))

    def test_migrate_ends_the_step_of_a_script(self):
        self.install("users")
        gate = self.directory / "gate"
        gate.touch()
        step = """trap 'echo rolling back' TERM; echo begun; while [ -e "$0" ]; do sleep 0.02; done"""
        wrapper = ["sh", "-c", '"$@"; echo next step', "wrapper"]
        migrate = self.start(KVWATCH, "migrate", self.file, "--", *wrapper, *wrapper, "sh", "-c", step, gate)
        self.addCleanup(gate.unlink, missing_ok=True)
        migrate.line()
        migrate.process.terminate()
        self.assertEqual(migrate.line(), "rolling back\n")
        self.assertEqual(self.triggers("users"), [])
        gate.unlink()
        self.assertEqual(migrate.wait(), 128 + signal.SIGTERM)
        self.assertTrue(self.triggers("users"))
        self.assertTrue(migrate.lines.empty())

    def test_a_killed_migrate_takes_orphaned_steps_along(self):
        self.install("users")
        lock = self.directory / "lock"
        step = f"trap '' TERM; exec 9>$0; flock 9; kill $PPID; sleep {2 * LIMIT} >&- 2>&-"
        migrate = self.start(KVWATCH, "migrate", self.file, "--", "sh", "-c", '"$@"; true', "sh", "sh", "-c", step, lock)
        migrate.says("remaining process")
        self.assertTrue(is_locked(lock))
        migrate.process.kill()
        eventually(lambda: not is_locked(lock))

    def test_migrate_ends_the_steps_after_a_failure(self):
        self.install("users")
        lock = self.directory / "lock"
        script = f"exec 9>$0; flock 9; env -i sleep {LIMIT} >&- 2>&- & exit 3"
        self.kvwatch("migrate", self.file, "--", "sh", "-c", script, lock, status=3)
        self.assertFalse(is_locked(lock))

    def test_migrate_ends_a_suspended_step(self):
        lock = self.directory / "lock"
        script = f"exec 9>$0; flock 9; sleep {LIMIT} >&- 2>&- & kill -STOP $!; exit 3"
        self.kvwatch("migrate", self.file, "--", "sh", "-c", script, lock, status=3)
        self.assertFalse(is_locked(lock))

    def test_migrate_resumes_its_command_for_a_signal(self):
        script = "trap 'exit 3' TERM; (kill -STOP $$; echo stopped); while sleep 0.02; do :; done"
        migrate = self.start(KVWATCH, "migrate", self.file, "--", "sh", "-c", script)
        migrate.line()
        migrate.process.terminate()
        self.assertEqual(migrate.wait(), 3)

    def test_migrate_leaves_no_zombies(self):
        script = "orphan=$(sleep 0.1 >&- & echo $!); while kill -0 $orphan; do sleep 0.02; done"
        self.kvwatch("migrate", self.file, "--", "sh", "-c", script)

    def test_nested_migrate_waits_for_no_parent(self):
        self.install("users")
        self.kvwatch("migrate", self.file, "--", KVWATCH, *self.migration(REPLACE_COLUMN))
        self.assertTrue(self.triggers("users"))

    def test_migrate_reports_a_deleted_file(self):
        self.install("users")
        self.assertIn("is gone", self.kvwatch("migrate", self.file, "--", "sh", "-c", 'rm "$0"; exit 3', self.file, status=3))

    def test_a_killed_migrate_ends_the_suspension(self):
        self.install("users")
        migrate = self.start_endless_migration()
        self.tail(self.file).says("suspended for a migration")
        self.assertEqual(self.triggers("users"), [])
        self.assertIn("suspended", self.kvwatch("status", self.file))
        migrate.kill()
        eventually(lambda: self.triggers("users"))

    def test_a_killed_migrate_takes_its_command_along(self):
        self.install("users")
        lock = self.directory / "lock"
        # The shell and its child hold the lock. The forwarded SIGTERM proves that `migrate` has finished its start.
        script = f"exec 9>$0; flock 9; trap echo TERM; sleep {2 * LIMIT} >&- 2>&- & kill $PPID; wait; wait"
        migrate = self.start(KVWATCH, "migrate", self.file, "--", "sh", "-c", script, lock)
        migrate.line()
        self.assertTrue(is_locked(lock))
        migrate.process.kill()
        eventually(lambda: not is_locked(lock))

    def test_once_waits_for_a_migration(self):
        self.install("users")
        migrate = self.start_endless_migration()
        tail = self.start(KVWATCH, "tail", self.file, "--once")
        tail.says("is being migrated")
        self.sql("INSERT INTO users(id) VALUES(1)")
        migrate.terminate()
        self.assertEqual([tail.json("type"), tail.json("key")], [("reset",), ("users/1",)])

    def test_once_waits_for_no_parent(self):
        self.sql("INSERT INTO users VALUES(1, 'ann', 'secret')")
        self.install("users")
        for flags in [[], ["--key", "users=name"]]:
            self.assertIn('"ann"', self.kvwatch("migrate", self.file, "--", KVWATCH, "tail", self.file, "--once", *flags))

    def test_a_failed_repair_keeps_its_reason(self):
        self.install("users")
        tail = self.tail(self.file)
        self.sql("CREATE TRIGGER full BEFORE DELETE ON kvwatch_tables BEGIN SELECT RAISE(ABORT, 'no space'); END")
        tail.says("WARN.*no space")
        for value in range(20):
            self.set("a", value)
            time.sleep(0.02)
        self.sql("DROP TRIGGER full")
        tail.says("(?s)WARN[^\n]*no space.*live again")
        warnings = "".join(message for message in tail.messages if "WARN" in message)
        self.assertNotIn("outdated", warnings.partition("no space")[2])

    def test_drops_a_column_after_its_expression_index(self):
        for table, column in [("users", "name"), ("settings", "value")]:
            self.sql(f"CREATE UNIQUE INDEX i ON {table}(lower({column}))")
            self.install(table)
            self.script(f"DROP INDEX i; ALTER TABLE {table} DROP {column}; INSERT INTO {table} DEFAULT VALUES")
            self.assertEqual(self.sql(f"SELECT count(*) FROM {table}"), [(1,)])

    def test_an_early_analyze_slows_no_write(self):
        def steps(first):
            self.install("users")
            counted = []
            with self.connect() as connection:
                connection.executescript(f"INSERT INTO users(name) VALUES('first'); {first}; BEGIN")
                connection.set_progress_handler(lambda: counted.append(1), 1000)
                connection.executemany("INSERT INTO users(name) VALUES(?)", [(n,) for n in range(4000)])
            self.kvwatch("remove", self.file)
            self.sql("DELETE FROM users")
            return len(counted)

        self.sql("CREATE UNIQUE INDEX i ON users(lower(name))")
        plain = steps("")
        self.assertLess(steps("ANALYZE"), plain * 1.1)

    def test_a_refusal_names_the_served_tables(self):
        self.sql("CREATE TABLE Orders(id INTEGER PRIMARY KEY)")
        url = self.serve(self.file, "--table", "orders").url
        self.assertIn("--table Orders", self.kvwatch("tail", url, "--table", "orders", "--once", status=1))
        self.kvwatch("tail", url, "--table", "Orders", "--once")

    def test_follows_a_table_in_another_case(self):
        self.install("users")
        self.script("ALTER TABLE users RENAME TO x; ALTER TABLE x RENAME TO Users")
        tail = self.tail(self.file, "--table", "Users")
        self.sql("INSERT INTO users(id) VALUES(1)")
        self.assertEqual(tail.json("key"), ("users/1",))

    def test_removes_a_lost_table_beside_followers(self):
        self.install("users", "settings")
        server = self.serve(self.file, "--table", "users", "--table", "settings")
        self.sql("DROP TABLE users")
        server.says("users.*kvwatch remove")
        self.kvwatch("remove", self.file, "--table", "users")
        eventually(lambda: httpx.get(f"{server.url}/readyz", timeout=LIMIT).text == "live\n")
        self.sql("CREATE TABLE users(id INTEGER PRIMARY KEY)")
        server.says("users.*no longer watched")

    def test_ignores_no_flag_in_silence(self):
        self.install("users")
        self.assertNotIn("settings", self.kvwatch("status", self.file, "--table", "Users"))
        self.assertIn("no table `none`", self.kvwatch("status", self.file, "--table", "none", status=1))
        self.assertIn("--max-size has no effect", self.kvwatch("tail", self.file, "--once", "--max-size", "1MiB"))


class RollbackJournalTest(CommandTest):
    def test_install_names_only_a_rollback_journal(self):
        for mode, count in [("delete", 1), ("wal", 0)]:
            self.sql(f"PRAGMA journal_mode = {mode}")
            self.assertEqual(self.kvwatch("install", self.file, "--table=settings").count("`PRAGMA journal_mode = WAL`"), count)
            self.assertEqual(self.sql("PRAGMA journal_mode"), [(mode,)])
