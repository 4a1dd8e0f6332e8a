"""Random walks over migrations and grants while changes wait, with an operator who answers each stop truthfully, and removes no answer.

No hidden value is delivered, each stop has a remedy, and a value is missing only if the answer hides its name, or its column is
no longer shown. HISTORIES=n runs more walks, and SEED=n chooses the first.
"""

import collections
import dataclasses
import itertools
import json
import os
import random
import subprocess

import psycopg
from cluster import RECENT
from processes import KVWATCH, LIMIT
from slots import SlotTest, printed_question

HISTORIES = int(os.environ.get("HISTORIES", "6"))
SEED = int(os.environ.get("SEED", "0"))
STEPS = 16
# Few names, so that most of them are reused.
NAMES = "abcdefg"


@dataclasses.dataclass(eq=False)
class Column:
    name: str
    is_secret: bool
    is_shown: bool


class Walk:
    def __init__(self, test, seed):
        self.test = test
        self.dice = random.Random(seed)
        self.has_grants, self.has_flag = [(True, False), (False, True), (True, True)][seed % 3]
        self.keys = itertools.count()
        self.columns = [Column(name, is_secret := self.dice.random() < 0.4, not is_secret) for name in NAMES[:4]]
        # The columns of each row by their names at its insert, and the keys of the rows that have not arrived.
        self.written = {}
        self.waiting = set()
        # The flag of each answer and the names that it hides, by the names and the stamp of its question.
        self.answers = {}
        self.log = []

    def play(self):
        self.test.kvwatch("remove", self.test.url, "--slot=mail")
        self.sql(f"DROP TABLE IF EXISTS t; CREATE TABLE t(id int PRIMARY KEY, {', '.join(f'{column.name} text' for column in self.columns)})")
        self.grant(self.columns)
        self.test.install("t")
        steps = [self.add, self.drop, self.rename, self.replace, self.retype, self.regrant, self.toggle, self.consume]
        for step in self.dice.choices(steps, [3, 2, 4, 1, 1, 1, 1, 3], k=STEPS):
            if self.dice.random() < 0.7:
                self.write()
            step()
        self.write()
        self.consume()

    def sql(self, statements):
        self.log.append(statements)
        self.test.owner.execute(statements)

    def write(self):
        key = next(self.keys)
        self.written[key] = {column.name: column for column in self.columns}
        self.waiting.add(key)
        values = [f"'{'hidden' if column.is_secret else 'shown'}-{column.name}'" for column in self.columns]
        self.sql(f"INSERT INTO t VALUES({', '.join([str(key), *values])})")

    def is_shown(self, column):
        return column.is_shown and column in self.columns

    def is_hidden(self, column):
        return column.is_secret or (column in self.columns and not column.is_shown)

    def consume(self):
        flags = [f"--columns=t={','.join(['id', *(column.name for column in self.columns if column.is_shown)])}"] * self.has_flag
        url = self.test.cluster.url("reader" if self.has_grants else "postgres")
        while True:
            line = [KVWATCH, "tail", url, "--slot=mail", "--once", *flags, *(flag for flag, _ in self.answers.values())]
            done = subprocess.run(line, capture_output=True, text=True, timeout=LIMIT, check=False)
            self.log.append(f"tail {line[5:]}: {done.stdout} {done.stderr}")
            self.test.assertNotIn("hidden-", done.stdout + done.stderr)
            for text in done.stdout.splitlines()[1:]:
                self.check(json.loads(text)["row"])
            if done.returncode == 0:
                break
            self.answer(*printed_question(done.stderr).split("@"))
        self.test.assertEqual(self.waiting, set())

    def answer(self, question, stamp):
        self.test.counts["stops"] += 1
        items = question.split(",")[1:]
        names = tuple(item.lstrip("?-") for item in items)
        self.test.assertNotIn((names, stamp), self.answers, "the answer did not help")
        alike = [self.written[key] for key in self.waiting if tuple(self.written[key]) == names]
        hidden = {item[1:] for item in items if item[0] == "?" and any(self.is_hidden(row[item[1:]]) for row in alike)}
        # The next changes can have these names too, so the consumer itself hides each that a hidden column has in that place today.
        in_place = os.path.commonprefix([names, tuple(column.name for column in self.columns)])
        hidden |= {column.name for column in self.columns[: len(in_place)] if not column.is_shown}
        marked = [item.replace("?", "-" if item[1:] in hidden else "") for item in items]
        self.answers[names, stamp] = f"--earlier=t=id,{','.join(marked)}@{stamp}", hidden

    def check(self, row):
        key = row.pop("id")
        self.waiting.discard(key)
        columns = self.written[key]
        hidden_by_answers = [hidden for (names, _), (_, hidden) in self.answers.items() if names == tuple(columns)]
        self.test.assertEqual(row, {name: f"shown-{name}" for name in columns if name in row})
        for name, column in columns.items():
            if name in row:
                self.test.counts["values"] += 1
                # Only the operator's word shows a dropped column.
                is_allowed = column.is_shown if column in self.columns else bool(hidden_by_answers)
                self.test.assertTrue(is_allowed, f"{name} of row {key} is shown")
            elif self.is_shown(column):
                self.test.counts["values that the operator has hidden"] += 1
                self.test.assertTrue(any(name in hidden for hidden in hidden_by_answers), f"{name} of row {key} is lost")

    def grant(self, columns):
        names = [column.name for column in columns if column.is_shown] + ["id"] * (columns is self.columns)
        if self.has_grants and names:
            self.sql(f"GRANT SELECT({', '.join(names)}) ON t TO reader")

    def free_names(self):
        return [name for name in NAMES if all(column.name != name for column in self.columns)]

    def add(self, name=None):
        if len(self.free_names()) > 1:
            column = Column(name or self.dice.choice(self.free_names()), is_secret := self.dice.random() < 0.4, not is_secret)
            self.sql(f"ALTER TABLE t ADD {column.name} text")
            self.columns.append(column)
            self.grant([column])

    def drop(self):
        if len(self.columns) > 1:
            column = self.dice.choice(self.columns)
            self.sql(f"ALTER TABLE t DROP {column.name}")
            self.columns.remove(column)
            return column.name
        return None

    def replace(self):
        self.dice.choice([self.add, self.rename])(self.drop())

    def rename(self, name=None):
        column, name = self.dice.choice(self.columns), name or self.dice.choice(self.free_names())
        self.sql(f"ALTER TABLE t RENAME {column.name} TO {name}")
        column.name = name

    def retype(self):
        self.sql(f"ALTER TABLE t ALTER {self.dice.choice(self.columns).name} TYPE {self.dice.choice(['text', 'varchar', 'varchar(99)'])}")

    def regrant(self):
        self.sql("REVOKE SELECT ON t FROM reader")
        self.grant(self.columns)

    def toggle(self):
        """Hides a column that is no secret, or shows it again."""
        column = self.dice.choice(self.columns)
        column.is_shown = not column.is_shown and not column.is_secret
        self.sql(f"REVOKE SELECT({column.name}) ON t FROM reader")
        self.grant([column])


class NameWalkTest(SlotTest):
    def test_truthful_answers_leak_and_lose_nothing(self):
        # Logins with a password, and a connection for each statement, would take most of the time.
        (self.cluster.data / "pg_hba.conf").write_text("host all all 127.0.0.1/32 trust\n")
        self.cluster.control("restart")
        self.execute("CREATE ROLE reader LOGIN REPLICATION")
        self.owner = self.enterContext(psycopg.connect(self.url, autocommit=True))
        self.counts = collections.Counter()
        for seed in range(SEED, SEED + HISTORIES):
            walk = Walk(self, seed)
            try:
                walk.play()
            except AssertionError as error:
                error.add_note("\n".join([f"in the walk with SEED={seed}, which ended with:", *walk.log[-40:]]))
                raise
        print(f"{HISTORIES} walks: {dict(self.counts)}")


class RecentNameWalkTest(NameWalkTest):
    programs = RECENT
