"""Random outages, rate limits, refusals and kills in each mode of `run`. Each row must end in the copy or among the dead letters.

Half of the histories have bad rows and `--dead-letters`. The others copy a tree whose deletes cascade. A child's key precedes its
parent's, because the difference after a kill comes in the order of the keys.

HISTORIES=n runs more histories in each mode, and SEED=n chooses the first.
"""

import concurrent.futures
import contextlib
import json
import os
import random
import signal
import sqlite3
import time

import psycopg
from processes import KVWATCH, LIMIT, CommandTest, eventually
from slots import LIMITED, SlotTest

HISTORIES = int(os.environ.get("HISTORIES", "4"))
SEED = int(os.environ.get("SEED", "0"))
# The histories mostly wait for the pauses after failures.
AT_ONCE = 25

# Each file in `plan` decides the fate of one run. A failed run may have taken effect.
COMMAND = """
cd "$0"; set -- plan/*; status=0 effect=True
[ -e "$1" ] && read -r status effect < "$1" && rm "$1"
input=$(cat)
case $input in *bad*) effect=False; [ $status = 0 ] && status=65;; esac
[ $effect = True ] && printf '%s\\n' "$input" >> log
[ $status = kill ] && exec sh -c "kill -KILL $PPID"
exit $status
"""


def read_lines(path):
    return [json.loads(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []


def subtree(rows, key):
    """Returns the key and its descendants, children first."""
    return [*(below for child, row in rows.items() if row["parent"] == key for below in subtree(rows, child)), key]


class History:
    def __init__(self, test, seed):
        self.test = test
        self.dice = random.Random(seed)
        self.table = f"t{seed}"
        self.directory = test.directory / self.table
        (self.directory / "plan").mkdir(parents=True)
        self.is_tree = seed % 2 == 0
        self.rows = {}
        self.versions = iter(range(10_000))

    def play(self):
        reference = f"REFERENCES {self.table} ON DELETE CASCADE" if self.is_tree else ""
        definition = f"CREATE TABLE {self.table}(id integer PRIMARY KEY, parent integer {reference}, title text)"
        with self.test.database(self.table, definition) as (self.flags, self.execute):
            self.flags += self.dice.choice([[], [], ["--max-rows=1"], ["--max-rows=3", "--commits"]])
            self.flags += [] if self.is_tree else ["--dead-letters", self.directory / "dead"]
            self.plan()
            self.start()
            self.run.says("watching")
            self.execute(";".join(self.put(key) for key in range(19, 10, -1)))
            for _ in range(6):
                time.sleep(self.dice.choice([0, 0.02, 0.3]))
                if self.dice.random() < 0.08:
                    self.run.kill()
                self.revive()
                self.execute(";".join(self.change() for _ in range(self.dice.randint(1, 2))))
            self.wait_for_copy()
            self.run.kill()

    def plan(self):
        fates = []
        for _ in range(2):
            fates += [(0, True)] * self.dice.randrange(4)
            status = self.dice.choice([1, 1, 75, 65 if self.is_tree else 75])
            outage = [(status, self.dice.random() < 0.2) for _ in range(self.dice.randint(1, 11 if status == 1 else 6))]
            rate_limit = [*outage[: self.dice.randint(1, 4)], (0, True)] * 3
            fates += self.dice.choice([outage, outage, rate_limit, [("kill", self.dice.random() < 0.5)]])
        for nth, (status, effect) in enumerate(fates):
            (self.directory / f"plan/{nth:03}").write_text(f"{status} {effect}\n")

    def start(self):
        self.run = self.test.start(KVWATCH, "run", *self.flags, "--settle=0", "--", "sh", "-c", COMMAND, self.directory)

    def revive(self):
        if self.run.process.poll() is not None:
            self.test.assertEqual(self.run.wait(), -signal.SIGKILL, self.run.messages)
            self.start()

    def put(self, key, without=None):
        parents = sorted(other for other in self.rows if self.is_tree and other > key and other != without)
        parent = self.dice.choice(parents[:2] or [None])
        title = f"{'bad' if not self.is_tree and self.dice.random() < 0.15 else 'good'} {next(self.versions)}"
        self.rows[key] = {"id": key, "parent": parent, "title": title}
        update = "ON CONFLICT(id) DO UPDATE SET parent = excluded.parent, title = excluded.title"
        return f"INSERT INTO {self.table} VALUES({key}, {parent or 'NULL'}, '{title}') {update}"

    def change(self):
        """Updates a row, or dissolves it: most of its children move to another parent first."""
        key = self.dice.choice(list(self.rows))
        if key == 19 or self.dice.random() < 0.6:
            return self.put(key)
        children = [child for child, row in self.rows.items() if row["parent"] == key and self.dice.random() < 0.9]
        statements = [self.put(child, without=key) for child in children]
        for gone in subtree(self.rows, key):
            del self.rows[gone]
            statements.append(f"DELETE FROM {self.table} WHERE id = {gone}")
        return ";".join(statements)

    def copy(self):
        rows = {}
        for line in read_lines(self.directory / "log"):
            if line["type"] == "reset":
                rows.clear()
            elif line["type"] == "delete":
                for gone in subtree(rows, int(line["key"].partition("/")[2])):
                    rows.pop(gone, None)
            elif "row" in line:
                rows[line["row"]["id"]] = line["row"]
        for row in [line["row"] for line in read_lines(self.directory / "dead") if "row" in line]:
            self.test.assertIn("bad", row["title"])
            if self.rows.get(row["id"]) == row:
                rows[row["id"]] = row
        return rows

    def wait_for_copy(self):
        """Ends with a row that shows that all earlier ones have arrived."""
        self.execute(self.put(99))
        # Each planned failure can cause the longest pause.
        deadline = time.monotonic() + 2 * LIMIT + 30 * len(os.listdir(self.directory / "plan"))
        while self.copy() != self.rows and time.monotonic() < deadline:
            self.revive()
            time.sleep(0.3)
        if time.monotonic() >= deadline:
            self.test.assertEqual(self.copy(), self.rows, (self.table, self.run.messages))


class Histories:
    def test_no_row_is_lost(self):
        with concurrent.futures.ThreadPoolExecutor(AT_ONCE) as pool:
            list(pool.map(lambda seed: History(self, seed).play(), range(SEED, SEED + HISTORIES)))


class PlainTest(Histories, CommandTest):
    mode = "--state"

    @contextlib.contextmanager
    def database(self, table, definition):
        """Yields the flags of `run`, and a function that commits statements."""
        file = self.directory / table / "db"
        with contextlib.closing(sqlite3.connect(file, timeout=LIMIT)) as connection:
            connection.executescript(f"PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; {definition}")
            self.kvwatch("install", file, "--table", table)
            yield [file, self.mode, "--position", file.with_name("job")], lambda sql: connection.executescript(f"BEGIN IMMEDIATE; {sql}; COMMIT")


class IncrementalTest(PlainTest):
    mode = "--incremental"


class SlotModeTest(Histories, SlotTest):
    settings = (LIMITED, f"max_wal_senders = {2 * AT_ONCE}", f"max_replication_slots = {2 * AT_ONCE}")

    @contextlib.contextmanager
    def database(self, table, definition):
        flags = [self.url, "--slot", table]
        with psycopg.connect(self.url, autocommit=True) as connection:
            connection.execute(definition)
            self.kvwatch("install", *flags, "--table", table)
            yield list(flags), connection.execute
            eventually(lambda: connection.execute("SELECT NOT active FROM pg_replication_slots WHERE slot_name = %s", [table]).fetchone()[0])
            connection.execute(f"SELECT pg_drop_replication_slot('{table}'); DROP PUBLICATION slot_{table}_kvwatch")
