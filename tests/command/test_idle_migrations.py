"""`kvwatch migrate` resets nobody if nothing was committed without the triggers, and everybody otherwise."""

import json
import sys

from processes import KVWATCH, LIMIT, eventually
from teams import SqliteTeams, token

PRELUDE = f"""
import os, shutil, sqlite3, sys, time
file = sys.argv[1]
def sql(script):
    connection = sqlite3.connect(file, {LIMIT})
    connection.executescript(script)
    connection.close()
"""
READ = "sql('SELECT * FROM tasks')"
CHANGE = """sql("UPDATE tasks SET tag = 'new'")"""
REVERT = f"{CHANGE}; sql('UPDATE tasks SET tag = NULL')"
CHECKPOINT = "sql('PRAGMA wal_checkpoint(TRUNCATE)')"
COPY = f"{CHECKPOINT}; shutil.copy2(file, file + '.copy')"
IDLE = [
    "pass",
    READ,
    CHECKPOINT,
    "sql('BEGIN IMMEDIATE; DELETE FROM tasks; ROLLBACK')",
    "sql('BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS tasks(id); COMMIT')",
]
BUSY = [
    CHANGE,
    REVERT,
    f"{REVERT}; {CHECKPOINT}",
    "sql('CREATE TABLE scratch(id); DROP TABLE scratch')",
    # The WAL keeps the commit of a program that does not close its connection.
    "open = sqlite3.connect(file); open.executescript('UPDATE tasks SET tag = random()'); os._exit(0)",
    f"{COPY}; {CHANGE}; {CHECKPOINT}; shutil.copy2(file + '.copy', file)",
]
# With --key or --grant, a lag makes the command read all rows again, and consumers get the difference.
LAG = "must read the rows again"
GRANTS = "--grant members.user_id=token.sub --grant tasks.project_id=members.project_id"


def next_event(stream):
    """Skips the events about progress and status."""
    return eventually(lambda: {stream.next()[0]} & {"changes", "reset", "end"}, lambda: stream.text).pop()


class Cases:
    """Each subclass has its own journal mode."""

    def open(self):
        self.sql(f"PRAGMA journal_mode = {self.mode}")
        return super().open()

    def setUp(self):
        super().setUp()
        self.commit("INSERT INTO members(id, user_id, project_id) VALUES(1, 7, 3)")
        # A migration may be the only program that has the file open.
        self.database.close()
        self.last = 0
        self.add_task()
        self.resume = ["tail", self.file, "--table", "tasks", "--state", "--once", "--position", self.directory / "position"]
        self.kvwatch(*self.resume)

    def add_task(self):
        self.last += 1
        self.sql("INSERT INTO tasks(id, project_id) VALUES(?, 3)", self.last)

    def migration(self, program):
        return ["migrate", self.file, "--", sys.executable, "-c", PRELUDE + program, self.file]

    def migrate(self, program, status=0):
        self.kvwatch(*self.migration(program), status=status)

    def resumed(self):
        """Returns the types of the lines since the saved position."""
        types = [json.loads(line)["type"] for line in self.kvwatch(*self.resume).splitlines() if line.startswith("{")]
        return [type for type in types if type != "start"]

    def test_a_position_outlasts_idle_migrations(self):
        for program, status in [*[(program, 0) for program in IDLE], ("sys.exit(3)", 3)]:
            self.add_task()
            self.migrate(program, status)
            self.add_task()
            self.assertEqual(self.resumed(), ["put", "put"], program)

    def test_any_commit_resets_a_position(self):
        for program in BUSY:
            self.migrate(program)
            self.migrate(READ)
            self.assertIn("reset", self.resumed(), program)

    def test_a_replaced_file_resets_a_position(self):
        self.migrate(f"{COPY}; os.replace(file + '.copy', file)")
        self.assertIn("reset", self.resumed())

    def test_a_killed_migrate_resets_a_position(self):
        migrate = self.start(KVWATCH, *self.migration(f"print(flush=True); time.sleep({LIMIT})"))
        migrate.line()
        migrate.kill()
        self.migrate(READ)
        self.assertIn("reset", self.resumed())

    def test_a_migration_may_lock_the_file(self):
        self.migrate("sql('PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT')")
        self.assertEqual(self.resumed(), [])
        self.migrate(f"sql('PRAGMA journal_mode = DELETE'); {CHANGE}")
        self.assertIn("reset", self.resumed())

    def test_running_commands_reset_only_after_a_commit(self):
        flags = [self.file, "--table", "tasks", "--state"]
        followers = [self.tail(*flags), self.tail(*flags, "--key", "tasks=project_id"), self.start(KVWATCH, "run", *flags, "--", "cat")]
        for follower in followers:
            while follower.json("type") != ("state",):
                pass

        def next_type(follower):
            while (type := follower.json("type")[0]) == "ready":
                pass
            return type

        # The last one outlasts the delays after which followers repair the triggers and copy the WAL.
        for program in [*IDLE, "time.sleep(2.5)"]:
            self.migrate(program)
            self.add_task()
            for follower in followers:
                self.assertEqual(next_type(follower), "put", program)
                self.assertNotIn(LAG, "".join(follower.messages))
        self.migrate(REVERT)
        tail, keyed, run = followers
        self.assertEqual([next_type(tail), next_type(run)], ["reset", "reset"])
        keyed.says(LAG)

    def assert_clients_stay(self, flags, credential):
        self.serve_with(flags)
        stream = self.stream(credential)
        stream.until("ready")
        for programs in [[READ], [READ, READ], ["time.sleep(2.5)"]]:
            for program in programs:
                self.migrate(program)
            self.add_task()
            self.assertEqual(next_event(stream), "changes")
            self.assertNotIn(LAG, "".join(self.server.messages))
        self.migrate(REVERT)
        self.server.says(LAG)

    def test_clients_of_a_table_stay(self):
        self.assert_clients_stay("--table tasks", "operator")

    def test_clients_of_a_key_stay(self):
        self.assert_clients_stay("--key tasks=project_id", token(aud=None, kvwatch={"rows": [{"table": "tasks", "where": {"project_id": 3}}]}))

    def test_clients_of_a_grant_stay(self):
        self.assert_clients_stay(GRANTS, token(sub="7"))

    def test_an_idle_migration_excuses_no_other_one(self):
        self.serve_with(GRANTS)
        stream = self.stream(token(sub="7"))
        stream.until("ready")
        # This needs no repair, so only the rules' own check of the schema notices it.
        self.sql("CREATE TABLE other(id)")
        self.migrate(READ)
        self.add_task()
        self.server.says(LAG)


class WalTest(Cases, SqliteTeams):
    mode = "WAL"

    def test_an_open_connection_hides_no_commit(self):
        with self.connect() as application:
            application.execute("SELECT * FROM tasks").fetchall()
            self.migrate(READ)
            self.assertEqual(self.resumed(), [])
            for program in BUSY[:-1]:
                self.migrate(program)
                self.assertIn("reset", self.resumed(), program)

    def test_a_long_read_hides_no_commit(self):
        with self.connect() as application:
            application.executescript("BEGIN; SELECT * FROM tasks")
            self.migrate(READ)
            self.assertEqual(self.resumed(), [])
            self.migrate(REVERT)
            self.assertIn("reset", self.resumed())


class RollbackTest(Cases, SqliteTeams):
    mode = "DELETE"
