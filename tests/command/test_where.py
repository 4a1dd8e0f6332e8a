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
