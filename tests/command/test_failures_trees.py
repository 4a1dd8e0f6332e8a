"""`run --incremental` into a copy of a tree that has the constraints of its source."""

import contextlib
import sqlite3
import sys

from processes import KVWATCH, LIMIT, CommandTest, eventually

TABLES = """
CREATE TABLE folders(id integer PRIMARY KEY, parent integer REFERENCES folders ON DELETE CASCADE, name UNIQUE);
CREATE TABLE files(id integer PRIMARY KEY, parent integer REFERENCES folders ON DELETE CASCADE, name);
"""
# It refuses a run that has its argument, or that breaks a constraint.
COPY = """
import json, sqlite3, sys
copy = sqlite3.connect("copy", timeout=60)
copy.execute("PRAGMA foreign_keys = ON")
for line in map(json.loads, sys.stdin):
    table, _, id = line["key"].partition("/")
    if line["key"] in sys.argv:
        sys.exit(1)
    if line["type"] == "delete":
        copy.execute(f"DELETE FROM {table} WHERE id = {id}")
    else:
        copy.execute(f"INSERT INTO {table} VALUES(:id, :parent, :name) ON CONFLICT(id) DO UPDATE SET parent = :parent, name = :name", line["row"])
copy.commit()
"""
FLAGS = ["source", "--incremental", "--position=job"]


class TreeTest(CommandTest):
    def execute(self, script, file="source"):
        with contextlib.closing(sqlite3.connect(file, timeout=LIMIT)) as connection:
            connection.executescript(f"BEGIN IMMEDIATE; {script}; COMMIT")

    def rows(self, file):
        with contextlib.closing(sqlite3.connect(file, timeout=LIMIT)) as connection:
            return [connection.execute(f"SELECT * FROM {table} ORDER BY id").fetchall() for table in ["folders", "files"]]

    def prepare(self, folders, change):
        self.enterContext(contextlib.chdir(self.directory))
        for file in ["source", "copy"]:
            self.execute(f"{TABLES} INSERT INTO folders VALUES {folders}; INSERT INTO files VALUES(1, 4, 'file')", file)
        self.kvwatch("install", "source", "--table=folders", "--table=files")
        self.assertEqual(self.once("true"), 0)
        self.execute(change)

    def once(self, *command):
        return self.start(KVWATCH, "run", *FLAGS, "--once", "--max-rows=1", "--", *command).wait()

    def follow(self):
        return self.start(KVWATCH, "run", *FLAGS, "--", sys.executable, "-c", COPY)

    def wait_for_copy(self):
        eventually(lambda: self.rows("copy") == self.rows("source"))

    def test_restart_loses_no_grandchild(self):
        self.prepare(
            "(1, 3, 'a'), (2, NULL, 'b'), (3, 2, 'c'), (4, 1, 'd')",
            "UPDATE folders SET name = 'e' WHERE id = 1; UPDATE folders SET parent = NULL WHERE id = 3; DELETE FROM folders WHERE id = 2",
        )
        self.assertEqual(self.once("false"), 1)
        # The delete has taken all rows, and the next difference no longer has it.
        self.assertEqual(self.once(sys.executable, "-c", COPY, "folders/3"), 1)
        self.assertEqual(self.rows("copy"), [[], []])
        self.assertEqual(self.once(sys.executable, "-c", COPY, "folders/4"), 1)
        self.assertEqual(self.once(sys.executable, "-c", COPY), 0)
        self.assertEqual(self.once("false"), 0)
        self.assertEqual(self.rows("copy"), self.rows("source"))

    def test_repeats_follow_the_whole_difference(self):
        self.prepare("(1, NULL, 'a'), (4, 1, 'd'), (5, NULL, 'e')", "UPDATE folders SET name = id; DELETE FROM folders WHERE id = 5")
        self.assertEqual(self.once("false"), 1)
        # Each start gets one row further, as under a quota.
        for start in range(5):
            self.once("sh", "-c", f"mkdir {start} && jq -r .key >> keys")
        self.assertEqual((self.directory / "keys").read_text().split(), ["folders/1", "folders/4", "folders/5", "folders/4", "files/1"])

    def test_child_takes_its_deleted_parents_name(self):
        self.prepare(
            "(1, 2, 'a'), (2, NULL, 'b'), (4, 1, 'd')",
            "DELETE FROM folders WHERE id = 2; UPDATE folders SET parent = NULL, name = 'b' WHERE id = 1",
        )
        self.assertEqual(self.once("false"), 1)
        self.follow()
        self.wait_for_copy()

    def test_transaction_may_insert_children_first(self):
        self.prepare("(4, NULL, 'd')", "INSERT INTO folders VALUES(1, 2, 'a'), (2, NULL, 'b')")
        self.follow()
        self.wait_for_copy()
