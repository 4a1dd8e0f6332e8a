"""Thirty migrations after a load: the checks fail whenever the copy differs from SQL, with the exceptions that are named here."""

import json
import subprocess

from cluster import RECENT
from processes import KVWATCH, LIMIT
from slots import SlotTest

SCHEMA = """DROP SCHEMA IF EXISTS public CASCADE; CREATE SCHEMA public; GRANT ALL ON SCHEMA public TO PUBLIC; SET ROLE app;
    CREATE TABLE docs(id int PRIMARY KEY, title varchar(50), n int, secret text);
    CREATE TABLE ev(id int, p int, v text, PRIMARY KEY(id, p)) PARTITION BY RANGE(p);
    CREATE TABLE ev1 PARTITION OF ev FOR VALUES FROM (1) TO (2); CREATE TABLE ev2 PARTITION OF ev FOR VALUES FROM (2) TO (3);
    INSERT INTO docs VALUES(1, 'first', 1, 's1'), (2, 'second', 2, 's2'); INSERT INTO ev VALUES(1, 1, 'a'), (2, 2, 'b');
    GRANT SELECT ON docs, ev TO reader"""

RIGHT, WRONG = "the copy is right, and passes", "the copy is wrong, and fails"
NEEDLESS, MISS = "the copy is right, but fails", "the copy is wrong, but passes"
NEEDS_OWNER = "the copy is right, and passes if the consumer owns the publication"
CHOICE = "--columns=docs=title"

# A consumer runs after each statement. A statement that begins with a table's name is an `ALTER TABLE`.
MIGRATIONS = [
    (RIGHT, "docs add note text; install; update docs set note = 'x'"),
    (NEEDS_OWNER, "docs add note text; update docs set note = 'x'"),
    (NEEDS_OWNER, "docs add note text; update docs set note = 'x'; install"),
    (WRONG, "docs add note text; install; update docs set note = 'x'; docs rename note to remark"),
    (WRONG, "docs add note text; update docs set note = 'x'; docs rename note to remark; install"),
    (WRONG, "docs add note text; update docs set note = 'x'; docs drop note; install"),
    (WRONG, "docs add note text default 'x'; install"),
    (WRONG, "docs add r float default random(); install"),
    (RIGHT, "docs alter title type text"),
    (NEEDLESS, "docs alter id type bigint"),
    (WRONG, "docs alter n type int using n * 100"),
    (WRONG, "docs alter title type varchar(1) using left(title, 1)"),
    (RIGHT, "vacuum full docs"),
    (NEEDLESS, "docs add lang text default 'en'; install --load=docs; vacuum full docs"),
    (RIGHT, "truncate docs"),
    (NEEDS_OWNER, "docs alter n set not null; vacuum full docs"),
    (RIGHT, "docs alter n set not null; install; vacuum full docs"),
    (RIGHT, "docs add g int generated always as (2 * id) stored; update docs set n = 0"),
    (MISS, "docs rename n to m; update docs set m = 0; docs rename m to n"),
    (RIGHT, "docs drop secret", CHOICE),
    (RIGHT, "docs add note text default 'x'", CHOICE),
    (WRONG, "docs rename title to old; docs rename secret to title", CHOICE),
    (WRONG, "truncate ev1"),
    (MISS, "create table ev3(like ev); insert into ev3 values (3, 3, 'c'); ev attach partition ev3 for values from (3) to (4)"),
    (RIGHT, "create table ev3(like ev); ev attach partition ev3 for values from (3) to (4); insert into ev values (3, 3, 'c')"),
    (MISS, "create table ev3 partition of ev for values from (3) to (4); insert into ev values (3, 3, 'c'); drop table ev3"),
    (WRONG, "ev detach partition ev1; update ev1 set v = 'n'; ev attach partition ev1 for values from (1) to (2)"),
    (WRONG, "ev2 set unlogged; update ev set v = 'n'; ev2 set logged"),
    (NEEDLESS, "vacuum full ev1"),
    (NEEDLESS, "truncate ev"),
]


def without_nulls(row):
    return {name: value for name, value in row.items() if value is not None}


class MigrationsTest(SlotTest):
    def setUp(self):
        super().setUp()
        self.execute("""CREATE ROLE app LOGIN REPLICATION PASSWORD 'x'; GRANT CREATE ON DATABASE postgres TO app;
            CREATE ROLE reader LOGIN REPLICATION PASSWORD 'x'; CREATE ROLE monitor LOGIN PASSWORD 'x'""")
        self.url = self.cluster.url("app:x")

    def call(self, subcommand, role, *flags):
        line = [KVWATCH, subcommand, self.cluster.url(f"{role}:x"), "--slot=mail", *flags]
        return subprocess.run(line, capture_output=True, text=True, timeout=LIMIT, check=False)

    def update(self, copy, role, flags):
        """Applies a consumer's lines to the copy, and returns its exit status."""
        done = self.call("tail", role, "--once", *flags)
        for line in map(json.loads, done.stdout.splitlines()):
            if "row" in line:
                copy[line["key"]] = without_nulls(line["row"])
            elif line["type"] == "truncate":
                for key in [key for key in copy if key.startswith(f"{line['table']}/")]:
                    del copy[key]
        return done.returncode

    def rows(self, flags):
        docs = self.cluster.rows("SELECT id, title FROM docs" if flags else "TABLE docs")
        # No line has a generated column.
        rows = {f"docs/{row['id']}": without_nulls({**row, "g": None}) for row in docs}
        return rows | {f"ev/{row['id']},{row['p']}": row for row in self.cluster.rows("TABLE ev")}

    def outcome(self, role, migration, flags):
        self.kvwatch("remove", self.url, "--slot=mail")
        self.cluster.sql(SCHEMA)
        self.kvwatch("install", self.url, "--slot=mail", "--state", "--table=docs", "--table=ev", *flags)
        copy = {}
        self.assertEqual((self.update(copy, role, flags), copy), (0, self.rows(flags)))
        for statement in migration.split("; "):
            first, *rest = statement.split()
            if first == "install":
                self.kvwatch("install", self.url, "--slot=mail", *rest)
            else:
                self.execute(f"ALTER TABLE {statement}" if first in ("docs", "ev", "ev1", "ev2") else statement)
            status = self.update(copy, role, flags)
        self.assertEqual([self.call("status", asker).returncode for asker in ["app", "reader", "monitor"]], [status] * 3, migration)
        outcomes = {(True, 0): RIGHT, (True, 1): NEEDLESS, (False, 0): MISS, (False, 1): WRONG}
        return outcomes[copy == self.rows(flags), status]

    def check(self, role):
        expected, found = {}, {}
        for verdict, migration, *flags in MIGRATIONS:
            if verdict == NEEDS_OWNER:
                verdict = RIGHT if role == "app" else NEEDLESS
            elif migration.endswith("drop table ev3") and role == "app":
                # That consumer has recorded the new partition before its drop.
                verdict = WRONG
            expected[migration, *flags] = verdict
            found[migration, *flags] = self.outcome(role, migration, flags)
        self.assertEqual({case: verdict for case, verdict in found.items() if verdict != expected[case]}, {})

    def test_one_role(self):
        self.check("app")

    def test_two_roles(self):
        self.check("reader")


class RecentMigrationsTest(MigrationsTest):
    programs = RECENT
