"""Random histories of the indexer in docs/command/postgres.md, which must end equal to SQL.

Writes, truncations, migrations, kills, crashes and a spare meet whole and partial loads.
HISTORIES=n runs more histories, and SEED=n chooses the first.
"""

import collections
import contextlib
import json
import os
import random
import re
import shlex
import sqlite3
import sys
import time

import psycopg
from manual.pages import example
from processes import KVWATCH, eventually
from slots import LARGE, SlotTest

HISTORIES = int(os.environ.get("HISTORIES", "3"))
SEED = int(os.environ.get("SEED", "0"))
STEPS = 10

COLUMNS = "id integer, kind text, n integer, body text, extra integer DEFAULT 1"
KEYS = {"docs": ["id"], "pairs": ["kind", "id"], "parts": ["id", "kind"]}
SCHEMA = f"""DROP TABLE IF EXISTS docs, pairs, parts;
    CREATE TABLE docs({COLUMNS}, PRIMARY KEY(id)); CREATE TABLE pairs({COLUMNS}, PRIMARY KEY(kind, id));
    CREATE TABLE parts({COLUMNS}, PRIMARY KEY(id, kind)) PARTITION BY LIST(kind);
    CREATE TABLE part_a PARTITION OF parts FOR VALUES IN('a'); CREATE TABLE part_b PARTITION OF parts FOR VALUES IN('b')"""

# The lock orders runs however slowly Python starts, and no run begins after its consumer's kill.
COMMAND = f"""cd "$0"; exec 9> lock; flock 9; [ $PPID = $(cut -d ' ' -f 4 /proc/$$/stat) ] && tee -a log | '{sys.executable}' -IS index"""


class History:
    def __init__(self, test, seed):
        self.test = test
        self.dice = random.Random(seed)
        self.tables = self.dice.sample(list(KEYS), self.dice.randint(1, 3))
        self.log = test.directory / "log"
        self.log.write_text("")
        self.consumers = []
        self.extras = dict.fromkeys(KEYS, "extra")
        # The tables that may get a `truncate`.
        self.emptied = set()

    def play(self):
        self.test.execute(SCHEMA)
        self.test.execute(";".join(self.insert(self.dice.choice(list(KEYS))) for _ in range(90)))
        self.test.order_load(*self.tables)
        self.start()
        eventually(self.log.read_text)
        self.may_reset = self.dice.random() < 0.5
        if not self.may_reset:
            self.finish_first_load()
        steps = [self.write, self.interleave, self.truncate, self.start, self.kill, self.crash, self.load_all, self.load_some, self.migrate]
        for step in self.dice.choices(steps, [3, 2, 0.4, 2, 2, 0.5, 0.2, 2, 2], k=STEPS):
            self.test.counts[step.__name__ + " in a load" * self.is_loading()] += 1
            step()
            self.write()
            time.sleep(self.dice.random() * 0.05)
        expected = self.query()
        # The consumers must get there by themselves, and whatever the slot still has must not undo it.
        eventually(lambda: not self.is_loading() and self.index() == expected, lambda: self.explain(expected))
        for consumer in self.consumers:
            self.test.assertEqual(consumer.terminate(), 0, consumer.messages)
        eventually(lambda: not self.test.slot("active"))
        self.test.assertEqual(self.test.consume(COMMAND, "--once").wait(), 0)
        self.test.assertTrue(self.index() == expected, self.explain(expected))
        log = self.log.read_text()
        # Only these lines remove entries that SQL still has.
        self.test.assertLessEqual(set(re.findall(r'"table":"(\w+)"', log)), self.emptied)
        self.test.assertTrue(self.may_reset or '"reset"' not in log)
        eventually(lambda: not self.test.slot("active"))
        self.test.kvwatch("remove", self.test.url, "--slot=mail")

    def finish_first_load(self):
        end = self.test.execute("SELECT pg_current_wal_lsn()::text")
        eventually(lambda: '"ready"' in self.log.read_text() and self.test.slot(f"confirmed_flush_lsn >= '{end}'"))
        self.log.write_text("")

    def load_all(self):
        self.may_reset = True
        self.test.order_load()

    def load_some(self):
        tables = self.dice.sample(list(KEYS), self.dice.randint(1, 2))
        self.test.load(*tables)
        self.tables = sorted({*self.tables, *tables})
        self.emptied.update(tables)

    def migrate(self):
        """Changes rows without any event, and follows the probe's advice."""
        table = self.dice.choice(self.tables)
        old = self.extras[table]
        new = f"{old}x"
        kind = self.test.execute(f"SELECT pg_typeof((NULL::{table}).{old})::text")
        other = "text" if kind == "integer" else "integer"
        changes = [f"ADD {new} integer DEFAULT 7", f"RENAME {old} TO {new}", f"DROP {old}, ADD {new} text"]
        changes.append(f"ALTER {old} DROP DEFAULT, ALTER {old} TYPE {other} USING {old}::{other}")
        if table == "parts":
            changes += ["DETACH PARTITION part_a; DROP TABLE part_a; CREATE TABLE part_a PARTITION OF parts FOR VALUES IN('a')"] * 2
        change = self.dice.choice(changes)
        self.extras[table] = new if new in change else old
        self.test.execute(f"ALTER TABLE {table} {change}")
        self.write()
        self.emptied.add(table)
        # A new column of an empty table needs no load.
        status = self.test.start(KVWATCH, "status", self.test.url, "--slot=mail")
        status.wait()
        for advice in re.findall("`kvwatch (.*)`", "".join(status.messages)):
            self.test.kvwatch(*shlex.split(advice.replace("URL", self.test.url)))

    def is_loading(self):
        log = self.log.read_text()
        # Unlike a real `truncate`, that of a load precedes a state.
        return bool(re.search(r'"reset"|"truncate".*\n{"type":"state"', log.rpartition('"ready"')[2]))

    def query(self):
        rows = [(table, row) for table in self.tables for row in self.test.execute(f"SELECT json_agg(t) FROM {table} t") or []]
        return {f"{table}/{','.join(str(row[column]) for column in KEYS[table])}": row for table, row in rows}

    def index(self):
        with contextlib.suppress(sqlite3.OperationalError), self.test.connect(self.test.directory / "index.db") as index:
            return {key: json.loads(row) for key, row in index.execute("SELECT * FROM entries")}
        return {}

    def explain(self, expected):
        index = self.index()
        return [key for key in index | expected if index.get(key) != expected.get(key)], [run.messages for run in self.consumers]

    def insert(self, table, lowest=0):
        values = [lowest + self.dice.randrange(100), self.dice.choice(["'a'", "'b'"]), 0, self.body()]
        return f"INSERT INTO {table} VALUES({', '.join(map(str, values))}) ON CONFLICT DO NOTHING"

    def body(self):
        return f"{self.dice.randrange(1000)} || " + (LARGE if self.dice.random() < 0.2 else "''")

    def change(self):
        table = self.dice.choice(self.tables)
        row = f"WHERE id = (SELECT min(id) FROM {table} WHERE id >= {self.dice.randrange(100)})"
        updates = ["n = n + 1", f"body = {self.body()}", f"id = {self.dice.randrange(100)}", "kind = translate(kind, 'ab', 'ba')"]
        return self.dice.choice([self.insert(table), f"DELETE FROM {table} {row}", *(f"UPDATE {table} SET {update} {row}" for update in updates)])

    def write(self):
        with contextlib.suppress(psycopg.errors.UniqueViolation):
            self.test.execute(";".join(self.change() for _ in range(self.dice.randint(1, 3))))

    def interleave(self):
        """Keeps a write open while later ones commit, and while pages pass its row."""
        with psycopg.connect(self.test.url) as connection:
            connection.execute(self.insert(self.dice.choice(self.tables), lowest=-100))
            self.write()
            time.sleep(self.dice.random() * 0.1)

    def truncate(self):
        table = self.dice.choice(self.tables)
        self.emptied.add(table)
        self.test.execute(f"TRUNCATE {table}; {self.insert(table)}")

    def start(self):
        if len(self.consumers) < 2:
            flags = [f"--max-rows={self.dice.randint(4, 16)}", "--settle=0", "--wait-for-source"]
            self.consumers.append(self.test.consume(COMMAND, *flags))
            self.consumers[-1].says("watching|waiting")

    def kill(self):
        self.consumers.pop(0).kill()
        if not self.consumers:
            self.start()

    def crash(self):
        # The slot may return to a position before the first load.
        self.may_reset = True
        self.test.cluster.control("restart", "--mode=immediate")


class HistoryTest(SlotTest):
    def test_index_ends_equal_to_sql(self):
        self.counts = collections.Counter()
        (self.directory / "index").write_text(example("docs/command/postgres.md", "REPLACE INTO entries"))
        for seed in range(SEED, SEED + HISTORIES):
            try:
                History(self, seed).play()
            except AssertionError as error:
                error.add_note(f"in the history with SEED={seed}")
                raise
        print(f"{HISTORIES} histories: {dict(self.counts)}")
