"""Random histories of a slot, with failing commands, kills, crashes of the server, migrations and a spare.

No committed change may be lost, none may be invented, and first deliveries are in the order of commits.
HISTORIES=n runs more histories, and SEED=n chooses the first.
"""

import collections
import json
import os
import random
import time

import psycopg
from processes import eventually
from slots import LIMITED, SlotTest

HISTORIES = int(os.environ.get("HISTORIES", "3"))
SEED = int(os.environ.get("SEED", "0"))
STEPS = 14

# Only a run that succeeds counts. Its input is small enough for one write. Each file in `plan` fails one run.
COMMAND = """
cd "$0"; set -- plan/*
if [ -e "$1" ] && read -r fate < "$1" && rm "$1"; then
  [ $fate = kill ] && kill -KILL $PPID
  exit 3
fi
exec cat >> log
"""


def body(row):
    return row and {name: value for name, value in row.items() if name.startswith("body")}


class History:
    def __init__(self, test, seed):
        self.test = test
        self.dice = random.Random(seed)
        self.log = test.directory / "log"
        self.log.write_text("")
        self.table, self.column = "events", "body"
        self.numbers = iter(range(seed * 1000, seed * 1000 + 1000))
        self.rows = []
        self.expected = []
        self.consumers = []

    def play(self):
        self.test.execute("DROP TABLE IF EXISTS events, events_new; CREATE TABLE events(id integer PRIMARY KEY, body text)")
        self.test.install()
        steps = [self.write, self.interleave, self.fail, self.start, self.kill, self.crash, self.migrate]
        for step in self.dice.choices(steps, [4, 2, 2, 3, 1.5, 0.5, 1], k=STEPS):
            self.test.counts[step.__name__] += 1
            step()
            self.write()
            time.sleep(self.dice.random() * 0.05)
        eventually(lambda: self.start(most=1) or len(self.first_deliveries()) >= len(self.expected), self.explain)
        self.test.assertEqual(self.first_deliveries(), self.expected, self.explain())
        while self.consumers:
            self.kill()
        eventually(lambda: not self.test.slot("active"))
        self.test.kvwatch("remove", self.test.url, "--slot=mail")

    def explain(self):
        return [consumer.messages for consumer in self.consumers]

    def change(self, connection, rows):
        """Changes one of these rows, or adds one. Returns the line that a consumer must get."""
        number = next(self.numbers)
        kind = self.dice.choice(["insert", "update", "delete"]) if rows else "insert"
        key = number if kind == "insert" else rows.pop(self.dice.randrange(len(rows)))
        if kind == "delete":
            connection.execute(f"DELETE FROM {self.table} WHERE id = {key}")
            return ("delete", f"{self.table}/{key}", None, None)
        rows.append(key)
        connection.execute(f"INSERT INTO {self.table} VALUES({key}, '{number}') ON CONFLICT(id) DO UPDATE SET {self.column} = '{number}'")
        return ("put", f"{self.table}/{key}", {self.column: str(number)}, kind == "insert")

    def write(self):
        with psycopg.connect(self.test.url) as connection:
            for _ in range(self.dice.randint(1, 4)):
                if self.dice.random() < 0.2:
                    connection.execute("SAVEPOINT undone")
                    self.change(connection, list(self.rows))
                    connection.execute("ROLLBACK TO undone")
                self.expected.append(self.change(connection, self.rows))

    def interleave(self):
        """Starts a transaction before another one, and commits it later, or never."""
        with psycopg.connect(self.test.url) as connection:
            line = self.change(connection, [])
            self.write()
            if self.dice.random() < 0.3:
                connection.rollback()
            else:
                self.expected.append(line)

    def fail(self):
        (self.test.directory / "next").write_text(self.dice.choice(["fail\n", "kill\n"]))
        (self.test.directory / "next").rename(self.test.directory / "plan" / str(next(self.numbers)))

    def start(self, most=2):
        for consumer in self.consumers:
            self.test.assertIn(consumer.process.poll(), [None, -9], consumer.messages)
        self.consumers = [consumer for consumer in self.consumers if consumer.process.poll() is None]
        if len(self.consumers) < most:
            flags = self.dice.choice([[], ["--max-rows=1"], ["--max-rows=3"]])
            self.consumers.append(self.test.consume(COMMAND, "--settle=0", "--wait-for-source", *flags))

    def kill(self):
        if self.consumers:
            self.consumers.pop(self.dice.randrange(len(self.consumers))).kill()

    def crash(self):
        self.test.cluster.control("restart", f"--mode={self.dice.choice(['immediate', 'immediate', 'fast'])}")

    def migrate(self):
        change = self.dice.choice(["table", "column", "add"])
        if change == "table":
            old, self.table = self.table, "events_new" if self.table == "events" else "events"
            self.test.execute(f"ALTER TABLE {old} RENAME TO {self.table}")
        elif change == "column":
            old, self.column = self.column, f"body{next(self.numbers)}"
            self.test.execute(f"ALTER TABLE {self.table} RENAME {old} TO {self.column}")
        else:
            # This default rewrites the table.
            self.test.execute(f"ALTER TABLE {self.table} ADD extra{next(self.numbers)} float DEFAULT random()")

    def first_deliveries(self):
        first = {}
        for line in map(json.loads, self.log.read_text().split("\n")[:-1]):
            self.test.assertEqual(first.setdefault(line["id"], line), line)
        return [(line["type"], line["key"], body(line.get("row")), line.get("insert")) for line in first.values()]


class HistoryTest(SlotTest):
    settings = (LIMITED, "logical_decoding_work_mem = 64kB")

    def test_each_change_arrives_in_order(self):
        self.counts = collections.Counter()
        (self.directory / "plan").mkdir()
        for seed in range(SEED, SEED + HISTORIES):
            try:
                History(self, seed).play()
            except AssertionError as error:
                error.add_note(f"in the history with SEED={seed}")
                raise
        print(f"{HISTORIES} histories: {dict(self.counts)}")
