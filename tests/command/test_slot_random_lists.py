"""Random walks over flags, lists, grants, migrations and printed commands: no check passes a wrong copy, and no secret is delivered.

HISTORIES=n runs more walks, and SEED=n chooses the first.
"""

import collections
import dataclasses
import itertools
import json
import os
import random
import re
import shlex
import subprocess

import psycopg
from cluster import RECENT
from processes import KVWATCH, LIMIT
from slots import SlotTest, printed_question

HISTORIES = int(os.environ.get("HISTORIES", "3"))
SEED = int(os.environ.get("SEED", "0"))
STEPS = 30


@dataclasses.dataclass(eq=False)
class Column:
    name: str
    is_secret: bool


class Walk:
    def __init__(self, test, role, seed):
        self.test, self.role = test, role
        self.dice = random.Random(seed)
        self.numbers = itertools.count()
        # Only a table without secrets may lose its list, and only a slot with a state has a copy.
        self.has_secrets, self.has_state = [(True, True), (False, True), (True, False)][seed % 3]
        self.columns = [Column(f"c{next(self.numbers)}", self.has_secrets and nth % 2 == 1) for nth in range(5)]
        # The columns at each write, by their names at that time.
        self.schemas = []
        # The consumer's chosen names, and earlier ones. `None` stands for no flag.
        self.choice = self.public_names()
        self.choices = [None, self.choice]
        self.answers = []
        # Whether the consumer has warned that an answer drops values of the copy.
        self.owes_load = False
        self.copy = {}
        self.log = []

    def play(self):
        self.test.kvwatch("remove", self.test.url, "--slot=mail")
        columns = ", ".join(f"{column.name} text" for column in self.columns)
        self.sql(f"""DROP TABLE IF EXISTS docs; CREATE TABLE docs(id int PRIMARY KEY, gone text, {columns}); ALTER TABLE docs DROP gone;
            INSERT INTO docs VALUES(1), (2), (3); GRANT SELECT(id, {", ".join(self.choice)}) ON docs TO reader""")
        self.write()
        self.install("--table=docs", *["--state"] * self.has_state, *self.flags() * self.has_secrets)
        steps = [self.consume, self.recover, self.choose, self.choose_again, self.grant, self.relist, self.deploy]
        migrations = [self.add, self.drop, self.rename, self.retype, self.usurp, self.mask]
        for step in self.dice.choices(steps + migrations, [6, 3, 1, 2, 3, 1, 1, 2, 1, 1, 1, 1, 1], k=STEPS):
            self.log.append(step.__name__)
            step()
            self.write()
        self.recover()

    def sql(self, statements):
        self.log.append(statements)
        self.test.owner.execute(statements)

    def value(self, query):
        return self.test.owner.execute(query).fetchone()[0]

    def call(self, subcommand, role, *flags):
        line = [KVWATCH, subcommand, self.test.cluster.url(role), "--slot=mail", *flags]
        done = subprocess.run(line, capture_output=True, text=True, timeout=LIMIT, check=False)
        self.log.append(f"{subcommand} {flags}: {done.returncode} {done.stderr}")
        return done

    def install(self, *flags):
        self.test.assertEqual(self.call("install", "app", *flags).returncode, 0)
        if any(flag.startswith("--columns") for flag in flags):
            # Only the list tells that a name has passed to a secret, so a user who replaces the list must also retire those flags.
            secrets = {column.name for column in self.columns if column.is_secret}
            self.choices = [choice for choice in self.choices if not secrets.intersection(choice or [])]
            self.choice = self.choice and [name for name in self.choice if name not in secrets]

    def public(self):
        return [column for column in self.columns if not column.is_secret]

    def public_names(self):
        return [column.name for column in self.public()]

    def some_names(self):
        return [name for name in self.public_names() if self.dice.random() < 0.7]

    def listed_names(self):
        """Returns `None` if the table has no list."""
        for numbers in self.value("SELECT obj_description(oid, 'pg_publication')::json -> 'lists' FROM pg_publication").values():
            return self.value(f"""SELECT array_agg(attname::text) FROM pg_attribute
                WHERE attrelid = 'docs'::regclass AND attnum = ANY(ARRAY{numbers}) AND NOT attisdropped""")
        return None

    def flags(self):
        if self.choice is None:
            return []
        return [f"--columns=docs={','.join(['id', *self.choice])}"]

    def write(self):
        self.schemas.append({column: column.name for column in self.columns})
        values = [f"{column.name} = '{'hidden' if column.is_secret else 'shown'}-{next(self.numbers)}'" for column in self.columns]
        self.sql(f"UPDATE docs SET {', '.join(values)} WHERE id = {self.dice.randint(1, 3)}")

    def consume(self):
        done = self.call("tail", self.role, "--once", *self.flags(), *self.answers)
        self.test.assertNotIn("hidden-", done.stdout + done.stderr)
        for line in map(json.loads, done.stdout.splitlines()):
            if "row" in line:
                self.copy[line["row"]["id"]] = {name: value for name, value in line["row"].items() if value is not None}
            elif line["type"] in ("reset", "truncate"):
                self.copy.clear()
        self.test.counts[f"exit {done.returncode}"] += 1
        self.owes_load |= self.has_state and "--earlier hides it" in done.stderr
        if done.returncode == 0 and self.owes_load:
            self.owes_load = False
            self.install("--load=docs")
            done = self.consume()
        elif done.returncode == 0:
            self.answers.clear()
            self.compare()
        return done

    def compare(self):
        self.test.assertEqual(self.call("status", "reader").returncode, 0)
        if self.has_state:
            names = ", ".join(self.listed_names() or ["*"])
            rows = self.value(f"SELECT json_strip_nulls(json_agg(t)) FROM (SELECT {names} FROM docs) t")
            self.test.assertEqual(self.copy, {row["id"]: row for row in rows})

    def recover(self):
        """Follows the consumer's messages until it passes."""
        for _ in range(STEPS):
            done = self.consume()
            if done.returncode == 0:
                return
            self.follow(done.stderr.splitlines()[-1])
        self.test.fail("the remedies do not end")

    def follow(self, said):
        if printed := re.search("`kvwatch install URL --slot mail (.*?)`", said):
            self.run_printed(shlex.split(printed[1]), said)
        elif "--earlier" in said:
            self.answer(printed_question(said))
        else:
            self.test.assertRegex(said, "no column|may not read")
            self.choice = [name for name in self.listed_names() or self.public_names() if name != "id"]
            self.sql("GRANT SELECT ON docs TO reader")

    def answer(self, question):
        """Hides each name that a secret or an unlisted column has had in a change with these names."""
        self.test.counts["answers"] += 1
        items, stamp = question.split("@")
        names = [item.lstrip("?-") for item in items.split(",")[1:]]
        alike = [schema for schema in self.schemas if list(schema.values()) == names]
        listed = self.listed_names() or self.public_names()
        hidden = {name for schema in alike for column, name in schema.items() if column.is_secret or column.name not in listed}
        marked = ["-" * (name in hidden) + name for name in names]
        self.answers.append(f"--earlier=docs=id,{','.join(marked)}@{stamp}")

    def run_printed(self, flags, said):
        if self.has_secrets and any(flag.endswith("=*") for flag in flags):
            self.choice = self.some_names()
            return
        self.test.counts["printed command"] += 1
        self.install(*flags)
        if "the same --columns" in said:
            self.choice = [name for name in flags[1].removeprefix("public.docs=").split(",") if name != "id"]
        self.test.assertNotIn("kvwatch install", self.consume().stderr)

    def choose(self):
        self.choice = self.some_names()
        self.choices.append(self.choice)

    def choose_again(self):
        self.choice = self.dice.choice(self.choices)

    def grant(self):
        columns = self.dice.choice(["", *(f"({', '.join(['id', *names])})" for names in [self.some_names(), self.public_names()])])
        self.sql(f"REVOKE SELECT ON docs FROM reader; GRANT SELECT{columns} ON docs TO reader")

    def relist(self):
        names = ",".join(["id", *self.some_names()]) if self.has_secrets or self.dice.random() < 0.5 else "*"
        self.install(f"--columns=docs={names}", *["--load=docs"] * (self.has_state and self.dice.random() < 0.7))

    def deploy(self):
        self.install(*self.dice.choice([[], ["--load=docs"], ["--state"]]) * self.has_state)

    def add(self):
        column = Column(f"c{next(self.numbers)}", self.has_secrets and self.dice.random() < 0.4)
        default = self.dice.choice(["NULL", "NULL", "'hidden-old'" if column.is_secret else "'old'"])
        self.sql(f"ALTER TABLE docs ADD {column.name} text DEFAULT {default}")
        self.columns.append(column)
        if self.dice.random() < 0.5:
            self.install()

    def drop(self, column=None):
        if column or len(self.columns) > 2:
            column = column or self.dice.choice(self.columns)
            self.sql(f"ALTER TABLE docs DROP {column.name}")
            self.columns.remove(column)

    def rename(self, column=None, name=None):
        column, name = column or self.dice.choice(self.columns), name or f"c{next(self.numbers)}"
        self.sql(f"ALTER TABLE docs RENAME {column.name} TO {name}")
        column.name = name

    def retype(self):
        self.sql(f"ALTER TABLE docs ALTER {self.dice.choice(self.columns).name} TYPE {self.dice.choice(['text', 'varchar'])}")

    def usurp(self):
        """Gives the name of a listed column to a secret."""
        listed = [column for column in self.public() if column.name in (self.listed_names() or [])]
        secrets = [column for column in self.columns if column.is_secret]
        if listed and secrets:
            column = self.dice.choice(listed)
            name = column.name
            self.dice.choice([self.drop, self.rename])(column)
            self.rename(self.dice.choice(secrets), name)

    def mask(self):
        """Gives the name of a secret to a shown column."""
        if secrets := [column for column in self.columns if column.is_secret]:
            secret, masked = self.dice.choice(secrets), Column(f"c{next(self.numbers)}", is_secret=False)
            self.sql(f"ALTER TABLE docs ADD {masked.name} text; GRANT SELECT({masked.name}) ON docs TO reader")
            self.columns.append(masked)
            self.write()
            self.retype()
            self.drop(secret)
            self.rename(masked, secret.name)


class WalkTest(SlotTest):
    def walk(self, role):
        # Logins with a password, and a connection for each statement, would take most of the time.
        (self.cluster.data / "pg_hba.conf").write_text("host all all 127.0.0.1/32 trust\n")
        self.cluster.control("restart")
        self.execute("""CREATE ROLE app LOGIN REPLICATION; CREATE ROLE reader LOGIN REPLICATION;
            GRANT CREATE ON DATABASE postgres TO app; GRANT ALL ON SCHEMA public TO app""")
        self.url = self.cluster.url("app")
        self.owner = self.enterContext(psycopg.connect(self.url, autocommit=True))
        self.counts = collections.Counter()
        for seed in range(SEED, SEED + HISTORIES):
            walk = Walk(self, role, seed)
            try:
                walk.play()
            except AssertionError as error:
                error.add_note("\n".join([f"in the walk with SEED={seed}, which ended with:", *walk.log[-40:]]))
                raise
        print(f"{HISTORIES} walks: {dict(self.counts)}")

    def test_one_role(self):
        self.walk("app")

    def test_two_roles(self):
        self.walk("reader")


class RecentWalkTest(WalkTest):
    programs = RECENT
