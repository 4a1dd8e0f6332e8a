"""`--where` without rules filters rows, and keeps their keys."""

import json
import re
import shlex

import psycopg
from cluster import Cluster
from processes import KVWATCH, CommandTest

SCHEMA = [
    "CREATE TABLE todos(id integer PRIMARY KEY, user_id integer, done boolean, title text)",
    "CREATE TABLE notes(id integer PRIMARY KEY, user_id integer, body text)",
    "INSERT INTO todos VALUES(1, 7, false, 'milk'), (2, 7, true, NULL), (3, 8, false, 'NULL')",
    "INSERT INTO notes VALUES(1, 7, 'a'), (2, 8, 'b')",
]
OPEN = ["--table", "todos", "--where", "done=0"]


class ReadOnlyTest(CommandTest):
    def create(self):
        """Creates the tables, and returns the source."""
        self.commit(*SCHEMA)
        return self.file

    def commit(self, *statements):
        with self.connect() as connection:
            connection.executescript(f"BEGIN IMMEDIATE; {';'.join(statements)}; COMMIT")

    def setUp(self):
        super().setUp()
        self.source = self.create()

    def once(self, flags, status=0):
        return self.kvwatch("tail", self.source, "--once", *shlex.split(flags), status=status)

    def test_flags_select_these_keys(self):
        for flags, keys in [
            ("--table todos --where done=0", "todos/1 todos/3"),
            ("--table todos --where done=true", "todos/2"),
            ("--table todos --where Todos.DONE=1", "todos/2"),
            ("--table todos --where done=0 --where user_id=8", "todos/3"),
            ("--table todos --where id=1 --where id=2", "todos/1 todos/2"),
            ("--table todos --where title=NULL", "todos/2"),
            ("--table todos --where title!=NULL", "todos/1 todos/3"),
            ("--table todos --where \"title='NULL'\"", "todos/3"),
            ("--prefix todos/3 --where done=0", "todos/3"),
            ("--table todos --table notes --where user_id=8", "notes/2 todos/3"),
            ("--table todos --table notes --where todos.done=1", "notes/1 notes/2 todos/2"),
            ("--key todos=user_id --where done=0", "todos/7,1 todos/8,3"),
            ("--key todos=user_id --where done=0 --where user_id=7", "todos/7,1"),
            ("--key todos=user_id --table notes --where todos.user_id=8", "notes/1 notes/2 todos/8,3"),
            ("--key todos=user_id --table notes --where user_id=8 --where notes.user_id=8", "notes/2 todos/8,3"),
            ("--key todos=user_id --key notes=user_id --where user_id=8", "notes/8,2 todos/8,3"),
            ("--key todos=user_id --table notes --where notes.user_id=8", "notes/2 todos/7,1 todos/7,2 todos/8,3"),
            ("--key todos=title --where title=NULL", "todos/'NULL',3"),
        ]:
            with self.subTest(flags):
                self.assertEqual(re.findall(r'"key":"(.*?)"', self.once(flags)), keys.split())

    def test_rows_enter_and_leave_by_hidden_columns(self):
        flags = [*OPEN, "--columns", "todos=id,title"]
        followers = [
            self.tail(self.source, *flags, "--state"),
            self.start(KVWATCH, "run", self.source, *flags, "--state", "--", "cat"),
            self.tail(self.serve(self.source, *flags).url, "--table", "todos", "--state"),
        ]
        for follower in followers:
            self.assertEqual([follower.json("key")[0] for _ in range(4)], [None, "todos/1", "todos/3", None])
        self.commit("UPDATE todos SET done = NOT done WHERE id < 3")
        for follower in followers:
            changes = sorted(follower.json("type", "key", "row") for _ in range(2))
            self.assertEqual(changes, [("delete", "todos/1", None), ("put", "todos/2", {"id": 2, "title": None})])

    def test_key_condition_skips_no_table(self):
        for flags in ["--table notes", "--table notes --columns notes=body", "--key notes=body --where notes.body=b"]:
            self.assertIn("all rows of `notes`", self.once(f"--key todos=user_id --where user_id=7 {flags}", status=1))

    def test_key_condition_passes_tables_without_its_column(self):
        flags = "--key todos=title --table notes --where title=milk"
        if str(self.source).startswith("http"):
            # Another server does not tell which columns a table has.
            self.assertIn("TABLE.title", self.once(flags, status=1))
        else:
            self.assertEqual(re.findall(r'"key":"(.*?)"', self.once(flags)), ["notes/1", "notes/2", "todos/milk,1"])

    def test_a_missing_column_is_an_error(self):
        self.assertRegex(self.once("--table todos --table notes --where done=0", status=1), "`notes`.*`done`")
        self.assertIn("user_id", self.once("--table todos --columns todos=title --where dnoe=0", status=1))


class TriggersTest(ReadOnlyTest):
    def create(self):
        self.kvwatch("install", super().create(), "--table", "todos")
        return self.file

    def test_installed_tables_need_no_flag(self):
        self.assertEqual(re.findall(r'"key":"(.*?)"', self.once("--where done=1")), ["todos/2"])

    def test_another_filter_resets_a_position(self):
        for where, keys in [("", "1 2 3"), ("--where done=0", "1 3"), ("--where done=1", "2"), ("", "1 2 3")]:
            output = self.once(f"--table todos --state --position {self.directory}/position {where}")
            lines = [json.loads(line) for line in output.splitlines() if line.startswith("{") and '"start"' not in line]
            self.assertEqual([line.get("key", line["type"]) for line in lines], ["reset", *(f"todos/{id}" for id in keys.split()), "ready"])


class RelayTest(ReadOnlyTest):
    def create(self):
        return self.serve(super().create(), "--table", "todos", "--table", "notes").url


class PostgresTest(ReadOnlyTest):
    def create(self):
        self.url = self.enterContext(Cluster("wal_level = logical")).url()
        self.commit(*SCHEMA)
        self.kvwatch("install", self.url, "--table", "todos", "--table", "notes")
        return self.url

    def commit(self, *statements):
        with psycopg.connect(self.url) as connection:
            connection.execute(";".join(statements))


class PostgresRelayTest(PostgresTest):
    def create(self):
        return self.serve(super().create(), "--table", "todos", "--table", "notes").url


class SpellingsTest(CommandTest):
    """PostgreSQL reads a constant as the type of its column."""

    def setUp(self):
        super().setUp()
        self.cluster = self.enterContext(Cluster("wal_level = logical", "timezone = 'Asia/Tokyo'"))
        self.url = self.cluster.url()
        self.cluster.sql(r"""
            CREATE EXTENSION citext; CREATE DOMAIN price AS numeric(9,2);
            CREATE TABLE t(id int PRIMARY KEY, v price, n numeric, at timestamptz, u uuid, span interval, ip inet,
                code char(4), bytes bytea, j jsonb, f real, name text, mail citext);
            INSERT INTO t VALUES
                (1, 0, 1.50, '2027-01-05 09:00Z', 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '1 hour', '::1', 'ab', '\xff', '{"a": 1}', 0.1, '1.0', 'Ann');
            INSERT INTO t(id, v, n) VALUES (2, 10, 1.5), (3, 100, 150)
        """)

    def ids(self, flags, source=None):
        output = self.kvwatch("tail", source or self.url, "--once", "--table=t", *shlex.split(flags))
        return " ".join(sorted(re.findall(r'"row":\{"id":(\d+)', output)))

    def test_constants_match_as_in_sql(self):
        for condition in [
            "v=0", "v=0.00", "v=-0", "v=0.001", "v=10", "v=1e2", "n=1.5", "n=1.500", "n=150", "n=15", "id=002",
            "at=2027-01-05T10:00+01:00", "at=2027-01-05 09:00:00+00", "u=A0EEBC999C0B4EF8BB6D6BB9BD380A11", "span=60 min",
            "ip=0:0::1", "code=ab", "code=a", r"bytes=\xFF", 'j={"a":1}', "f=0.10",
        ]:
            column, value = condition.split("=")
            expected = self.cluster.sql(f"SELECT string_agg(id::text, ' ' ORDER BY id) FROM t WHERE {column} = '{value}'")
            for key in ["", f"--key t={column}"]:
                with self.subTest(condition, key=key):
                    self.assertEqual(self.ids(f"{key} --where {shlex.quote(condition)}"), expected)
        self.assertEqual(self.ids("--where id=2.0"), "2")
        self.assertEqual(self.ids("--key t=id,n,v --where id=1 --where id=2 --where n=1.5 --where v=10"), "2")

    def test_timestamp_without_zone_ignores_the_offset(self):
        self.cluster.sql("ALTER TABLE t ALTER at TYPE timestamp USING at AT TIME ZONE 'UTC'")
        self.assertEqual([self.ids(f"--where at=2027-01-05T{time}+01:00") for time in ["09:00", "10:00"]], ["1", ""])

    def test_text_and_relays_compare_bytes(self):
        for condition, ids in [("name=1", ""), ("name=1.0", "1"), ("mail=ann", ""), ("mail=Ann", "1")]:
            self.assertEqual(self.ids(f"--where {condition}"), ids, condition)
        relay = self.serve(self.url, "--table=t").url
        self.assertEqual([self.ids(f"--where v={value}", relay) for value in ["0", "0.00"]], ["", "1"])

    def test_unusable_constants_are_refused(self):
        for flags, cause in [
            ("--where v=free", 'numeric: "free"'),
            ("--where at=today", "fixed date"),
            ("--key t=v --where v=0 --prefix t/NULL,", "as a --where"),
        ]:
            self.assertIn(cause, self.kvwatch("tail", self.url, "--once", "--table=t", *flags.split(), status=1))

    def test_dates_that_depend_on_datestyle_are_refused(self):
        for date in ["01/05/2027", "13/01/2027", "01/13/2027", "27-01-05"]:
            self.assertIn("YYYY-MM-DD", self.kvwatch("tail", self.url, "--once", "--table=t", f"--where=at={date} 09:00", status=1))
        for date in ["2027-01-05", "20270105", "5 Jan 2027", "Jan 5 2027"]:
            self.assertEqual(self.ids(f"--where 'at={date} 09:00'"), "1", date)

    def test_misfit_names_flag_table_and_column(self):
        self.cluster.sql("CREATE TABLE other(id int PRIMARY KEY, u text)")
        said = self.kvwatch("tail", self.url, "--once", "--table=other", "--table=t", "--where=u=system", status=1)
        self.assertRegex(said, "--where u=system: .*column `u` of table `t`.*uuid")

    def test_one_connection_is_enough(self):
        self.cluster.sql("CREATE ROLE single LOGIN PASSWORD 'a' CONNECTION LIMIT 1; GRANT SELECT ON t TO single")
        self.assertEqual(self.ids("--where v=0", self.cluster.url("single:a")), "1")

    def test_constants_follow_a_new_type(self):
        self.kvwatch("install", self.url, "--table=t")
        tail = self.tail(self.url, "--where=v=0", "--where=at=2027-01-05", "--state")
        self.cluster.sql("""ALTER TABLE t ALTER v TYPE numeric(9,3), ALTER at TYPE timestamp;
            INSERT INTO t(id, v, at) VALUES (4, 0, '2027-01-05')""")
        while (key := tail.json("key")[0]) is None:
            pass
        self.assertEqual(key, "t/4")
