"""Random histories of a strict copy behind one `kvwatch run --incremental`, which must end equal to SQL without a restart.

The copy has a unique column, takes only a few rows at once, refuses bad values, and has outages.
HISTORIES=n runs more histories on each database, and SEED=n chooses the first.
"""

import concurrent.futures
import os
import random
import time

import psycopg
from cluster import Cluster
from processes import KVWATCH, CommandTest

HISTORIES = int(os.environ.get("HISTORIES", "3"))
SEED = int(os.environ.get("SEED", "0"))
# The histories mostly wait for the pauses after failures.
AT_ONCE = 12

COPY = """
PRAGMA journal_mode = WAL;
CREATE TABLE copy(key TEXT PRIMARY KEY, id, name UNIQUE, status CHECK(status <> 'bad'));
CREATE VIEW input(nth, line) AS SELECT 0, 0;
CREATE TRIGGER apply INSTEAD OF INSERT ON input BEGIN
  SELECT RAISE(ABORT, 'too many lines') WHERE new.nth >= {limit};
  DELETE FROM copy WHERE key = new.line ->> 'key' OR new.line ->> 'type' = 'reset';
  INSERT INTO copy SELECT new.line ->> 'key', row ->> 'id', row ->> 'name', row ->> 'status'
    FROM (SELECT new.line -> 'row' AS row) WHERE row IS NOT NULL;
END"""

APPLY = """INSERT INTO input SELECT key, value
  FROM json_each('[' || replace(rtrim(readfile('/dev/stdin'), char(10)), char(10), ',') || ']')"""
COMMAND = '[ ! -e "$0/down" ] && exec sqlite3 -cmd ".timeout 60000" "$0/copy" "PRAGMA synchronous = OFF; $1"'


class History:
    def __init__(self, test, seed):
        self.test = test
        self.dice = random.Random(seed)
        self.table = f"t{seed}"
        self.directory = test.directory / self.table
        self.directory.mkdir()
        self.source, self.execute = test.create(self.table, self.directory)
        # Each id is used once, so that only deletes free a name.
        self.ids = self.dice.sample(range(1, 1000), 500)
        self.names = {}

    def play(self):
        with self.test.connect(self.directory / "copy") as copy:
            copy.executescript(COPY.format(limit=self.dice.choice([3, 5, 20])))
        self.write()
        flags = self.dice.choice([[], ["--max-rows=1"], ["--max-rows=4"], ["--max-backlog=1KiB"]])
        line = ["--table", self.table, "--incremental", "--position", self.directory / "job", "--settle=0", *flags]
        run = self.test.start(KVWATCH, "run", self.source, *line, "--", "sh", "-c", COMMAND, self.directory, APPLY)
        run.says("watching")
        for _ in range(8):
            self.write()
            if self.dice.random() < 0.15:
                (self.directory / "down").touch()
            elif self.dice.random() < 0.5:
                (self.directory / "down").unlink(missing_ok=True)
            time.sleep(self.dice.choice([0, 0.1, 1]))
        (self.directory / "down").unlink(missing_ok=True)
        self.execute(f"UPDATE {self.table} SET status = 'corrected' WHERE status = 'bad'")
        self.wait_for_copy(run)
        run.kill()

    def write(self):
        statements = []
        for _ in range(self.dice.randint(1, 6)):
            name = self.dice.randrange(6)
            status = self.dice.choices(["open", "done", "bad"], [5, 5, 1])[0]
            if name not in self.names:
                self.names[name] = self.ids.pop()
                statements.append(f"INSERT INTO {self.table} VALUES({self.names[name]}, {name}, '{status}')")
            elif self.dice.random() < 0.5:
                statements.append(f"DELETE FROM {self.table} WHERE id = {self.names.pop(name)}")
            else:
                statements.append(f"UPDATE {self.table} SET status = '{status}' WHERE name = {name}")
        self.execute(";".join(statements))

    def wait_for_copy(self, run):
        """Ends with a row that shows that all earlier ones have arrived."""
        self.execute(f"INSERT INTO {self.table} VALUES(0, -1, 'last'), (1000, -2, '0')")
        expected = sorted(map(tuple, self.execute(f"SELECT * FROM {self.table} WHERE id < 1000")))
        for second in range(240):
            with self.test.connect(self.directory / "copy") as copy:
                found = copy.execute("SELECT id, name, status FROM copy WHERE id < 1000 ORDER BY id").fetchall()
            if found == expected:
                return
            # Each change shortens the pause after a failure to a second.
            self.execute(f"UPDATE {self.table} SET status = '{second}' WHERE id = 1000")
            time.sleep(1)
        self.test.fail(f"the copy of {self.table} has {found} instead of {expected}: {run.messages[-5:]}")


class Histories:
    """The test, for a subclass that creates a table, and returns its source and a function that runs SQL there."""

    def test_a_strict_copy_ends_equal_to_sql(self):
        with concurrent.futures.ThreadPoolExecutor(AT_ONCE) as pool:
            list(pool.map(lambda seed: History(self, seed).play(), range(SEED, SEED + HISTORIES)))


class SqliteTest(Histories, CommandTest):
    def create(self, table, directory):
        def execute(statements):
            with self.connect(directory / "db") as connection:
                if statements.startswith("SELECT"):
                    return connection.execute(statements).fetchall()
                return connection.executescript(f"PRAGMA synchronous = OFF; BEGIN IMMEDIATE; {statements}; COMMIT")

        execute(f"CREATE TABLE {table}(id integer PRIMARY KEY, name integer UNIQUE, status text)")
        return directory / "db", execute


class TriggersTest(SqliteTest):
    def create(self, table, directory):
        source, execute = super().create(table, directory)
        self.kvwatch("install", source, "--table", table)
        return source, execute


class PostgresTest(Histories, CommandTest):
    def setUp(self):
        super().setUp()
        slots = 2 * AT_ONCE
        self.cluster = self.enterContext(Cluster("wal_level = logical", f"max_wal_senders = {slots}", f"max_replication_slots = {slots}"))

    def create(self, table, _):
        def execute(statements):
            with psycopg.connect(self.cluster.url()) as connection:
                cursor = connection.execute(statements)
                return cursor.description and cursor.fetchall()

        execute(f"CREATE TABLE {table}(id integer PRIMARY KEY, name integer UNIQUE, status text)")
        self.kvwatch("install", self.cluster.url(), "--table", table)
        return self.cluster.url(), execute
