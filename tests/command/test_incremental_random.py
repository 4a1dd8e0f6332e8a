"""Random histories of an index behind `kvwatch run --incremental`. Plain SQL judges it whenever `run` has caught up.

HISTORIES=n runs more histories on each database, and SEED=n chooses the first.
"""

import collections
import json
import os
import random
import resource
import shutil
import signal
import sqlite3
import time

from cluster import Cluster
from processes import KVWATCH, CommandTest, eventually

HISTORIES = int(os.environ.get("HISTORIES", "3"))
SEED = int(os.environ.get("SEED", "0"))
# In 251, the disk is full while a damaged ledger is replaced.
REGRESSIONS = [251]
STEPS = 10
FILES = ["job", "job-kvwatch-ledger"]

# Appends its input to a log, from which the test builds the index. Each file in `plan` decides the fate of one run.
COMMAND = """
ulimit -S -f unlimited
cd "$0"; set -- plan/*; fate=succeed
[ -e "$1" ] && read -r fate lines < "$1" && rm "$1"
case $fate in
  succeed) exec cat >> log;;
  fail) head -n $lines >> log; exit 3;;
  kill) head -n $lines >> log; kill -KILL $PPID;;
  fill) cat >> log; prlimit --pid $PPID --fsize=$((lines * 2000)):;;
esac
"""

# Flags, and for each of their tables the columns of the key and of the row.
CHOICES = [
    (["--table=a"], {"a": ("id", "*")}),
    (["--table=b"], {"b": ("id", "*")}),
    (["--table=a", "--table=b"], {"a": ("id", "*"), "b": ("id", "*")}),
    (["--table=a", "--columns=a=id,status"], {"a": ("id", "id, status")}),
    (["--key=a=owner"], {"a": ("owner,id", "*")}),
]


class History:
    def __init__(self, test, seed):
        self.test = test
        self.dice = random.Random(seed)
        self.directory = test.directory / str(seed)
        (self.directory / "plan").mkdir(parents=True)
        self.log = self.directory / "log"
        self.log.touch()
        self.flags, self.tables = self.dice.choice(CHOICES)
        self.backups = {}
        # Nothing can detect that both files have gone back together, so only one is touched between two checks.
        self.may_tamper = True
        # `run` finds damage only when it compares, which may be much later.
        self.was_damaged = False

    def play(self):
        self.write()
        self.test.back_up()
        if self.dice.random() < 0.4:
            # Failures shrink the runs, so that even these few rows need several.
            for _ in range(4):
                self.once(["fail"])
        steps = [self.check, self.crash, self.live, self.restore, self.choose_flags, self.tamper, self.test.migrate]
        for step in self.dice.choices(steps, [3, 6, 2, 1, 1, 2, 0.5], k=STEPS):
            self.test.counts[step.__name__] += 1
            self.write()
            step()
            for name in FILES:
                if (self.directory / name).exists() and self.dice.random() < 0.4:
                    self.backups[name] = (self.directory / name).read_bytes()
        self.check()

    def write(self):
        """Commits a transaction. There are few keys and values, so rows often return to an earlier value."""
        statements = []
        for _ in range(self.dice.randint(1, 6)):
            table, key = self.dice.choice("aab"), self.dice.randrange(7, 13)
            statements.append(f"DELETE FROM {table} WHERE id = {key}")
            if self.dice.random() < 0.6:
                values = f"{key}, {self.dice.choice([1, 1, 1, 2])}, '{self.dice.choice(['open', 'done'])}'"
                statements.append(f"INSERT INTO {table}(id, owner, status) VALUES({values})")
        self.test.execute(";".join(statements))

    def start(self, fates, *flags):
        for old in (self.directory / "plan").iterdir():
            old.unlink(missing_ok=True)
        for number, fate in enumerate(fates):
            (self.directory / "next").write_text(f"{fate} {self.dice.randrange(8)}\n")
            (self.directory / "next").rename(self.directory / "plan" / str(number))
        line = [KVWATCH, "run", self.test.source, *self.flags, "--position", self.directory / "job", *flags]
        # With SIGXFSZ ignored, a limit on the size of files acts as a full disk.
        return self.test.start("sh", "-c", "trap '' XFSZ; exec \"$@\"", "sh", *line, "--", "sh", "-c", COMMAND, self.directory)

    def once(self, fates):
        run = self.start(fates, "--incremental", "--once")
        status = run.wait()
        self.test.assertIn(status, [0, 1, 3, -signal.SIGKILL] if fates else [0], run.messages)
        if status == 0:
            self.test.assertEqual(self.indexes(), [self.expected()] * 2, run.messages)
            self.may_tamper = True
            if not self.was_damaged:
                self.note("intact")

    def note(self, event):
        with self.log.open("a") as log:
            print(json.dumps({"type": event}), file=log)

    def check(self):
        self.once([])

    def crash(self):
        self.once(["succeed"] * self.dice.choice([0, 0, 0, 1, 2]) + [self.dice.choice(["fail", "fail", "kill", "fill"])])

    def live(self):
        """Writes beside a `run` that does not end by itself, and kills it at a random moment."""
        backlog = self.dice.choice(["200B", "1MiB"])
        fates = self.dice.choices(["succeed", "fail"], [3, 1], k=2)
        run = self.start(fates, "--incremental", "--settle=0", f"--max-backlog={backlog}")
        if self.dice.random() < 0.8:
            run.says("watching")
            usual = resource.getrlimit(resource.RLIMIT_FSIZE)
            if self.dice.random() < 0.3:
                resource.prlimit(run.process.pid, resource.RLIMIT_FSIZE, (self.dice.randrange(16000), usual[1]))
            for _ in range(3):
                self.dice.choices([self.write, self.restore], [9, 1])[0]()
                time.sleep(self.dice.random() * 0.02)
            resource.prlimit(run.process.pid, resource.RLIMIT_FSIZE, usual)
            if self.dice.random() < 0.4:
                eventually(lambda: self.indexes() == [self.expected()] * 2, lambda: run.messages)
        time.sleep(self.dice.random() * 0.05)
        run.kill()
        self.test.assertEqual(run.process.returncode, -signal.SIGKILL, run.messages)

    def restore(self):
        self.test.restore()

    def choose_flags(self):
        self.flags, self.tables = self.dice.choice(CHOICES)

    def tamper(self):
        """Deletes, restores or damages a file, or runs without the flag."""
        if not self.may_tamper:
            return
        self.may_tamper = False
        self.note("tampered")
        file = self.directory / self.dice.choice(FILES)
        ledger = self.directory / FILES[1]
        action = self.dice.choice(["delete", "restore", "restore", "damage", "omit"])
        if action == "omit":
            self.start([self.dice.choice(["succeed", "fail"])], "--state", "--once").wait()
        elif action == "restore" and file.name in self.backups:
            file.write_bytes(self.backups[file.name])
        elif action == "damage" and ledger.exists():
            self.was_damaged = True
            ledger.write_bytes(ledger.read_bytes().replace(b"a/1", b"a/2"))
        else:
            file.unlink(missing_ok=True)

    def indexes(self):
        """Returns an index that each `reset` clears, and one that ignores a `reset` unless the ledger was lost."""
        clearing, ignoring = {}, {}
        is_lost = False
        for line in map(json.loads, self.log.read_text().split("\n")[:-1]):
            if line["type"] in ("tampered", "intact"):
                is_lost = line["type"] == "tampered"
            elif line["type"] == "reset":
                clearing.clear()
                if is_lost:
                    ignoring.clear()
            elif line["type"] == "delete":
                clearing.pop(line["key"], None)
                ignoring.pop(line["key"], None)
            elif "row" in line:
                clearing[line["key"]] = ignoring[line["key"]] = line["row"]
        return [clearing, ignoring]

    def expected(self):
        rows = {}
        for table, (key, columns) in self.tables.items():
            for row in self.test.rows(f"SELECT {columns} FROM {table}"):
                rows[f"{table}/" + ",".join(str(row[column]) for column in key.split(","))] = row
        return rows


class Histories:
    """The test, for a subclass that has a database."""

    def create_tables(self):
        self.has_extra = False
        for table in "ab":
            self.execute(f"CREATE TABLE {table}(id integer PRIMARY KEY, owner integer NOT NULL, status text)")

    def migrate(self):
        self.execute("ALTER TABLE b " + ("DROP COLUMN extra" if self.has_extra else "ADD COLUMN extra integer DEFAULT 5"))
        self.has_extra = not self.has_extra

    def test_the_index_equals_sql(self):
        self.counts = collections.Counter()
        for seed in dict.fromkeys([*range(SEED, SEED + HISTORIES), *REGRESSIONS]):
            history = History(self, seed)
            try:
                history.play()
            except AssertionError as error:
                error.add_note(f"in the history with SEED={seed}")
                raise
            shutil.rmtree(history.directory)
        print(f"{HISTORIES} histories: {dict(self.counts)}")


class SqliteTest(Histories, CommandTest):
    def setUp(self):
        super().setUp()
        self.source = self.file
        self.create_tables()

    def execute(self, statements):
        with self.connect() as connection:
            connection.executescript(f"PRAGMA synchronous = OFF; BEGIN IMMEDIATE; {statements}; COMMIT")

    def rows(self, query):
        with self.connect() as connection:
            connection.row_factory = sqlite3.Row
            return [dict(row) for row in connection.execute(query)]

    def back_up(self):
        self.copy(self.file, self.directory / "backup.db")
        self.had_extra = self.has_extra

    def restore(self):
        self.copy(self.directory / "backup.db", self.file)
        self.has_extra = self.had_extra


class TriggersTest(SqliteTest):
    def setUp(self):
        super().setUp()
        self.kvwatch("install", self.file, "--table=a", "--table=b")

    def migrate(self):
        change = "DROP COLUMN extra" if self.has_extra else "ADD COLUMN extra integer DEFAULT 5"
        self.kvwatch("migrate", self.file, "--", "sqlite3", self.file, f"ALTER TABLE b {change}")
        self.has_extra = not self.has_extra


class PostgresTest(Histories, CommandTest):
    def setUp(self):
        super().setUp()
        cluster = self.enterContext(Cluster("wal_level = logical"))
        self.source, self.execute, self.rows = cluster.url(), cluster.sql, cluster.rows
        self.create_tables()
        self.kvwatch("install", self.source, "--table=a", "--table=b")

    def back_up(self):
        self.execute("DROP TABLE IF EXISTS backup; CREATE TABLE backup AS TABLE a")

    def restore(self):
        self.execute("TRUNCATE a; INSERT INTO a TABLE backup")
