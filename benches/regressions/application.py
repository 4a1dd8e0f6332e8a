"""The application that owns the database: its tables, its commits, and their waits."""

import sqlite3
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psycopg

TABLES = ["members", "projects", "tasks"]
USERS = 10
TEAMS = 40
PROJECTS = 200
# It has every second task. No user with an open page is in its team, nor in the next one.
LARGE_PROJECT = TEAMS - 2
# Every consumer gets these tasks of team 0.
FIRST_TASK = "id = 0"
SECOND_TASK = f"id = {2 * TEAMS}"
# The default of Python's sqlite3.
LOCK_TIMEOUT_SECONDS = 5

# The table's name, and then the values.
Row = tuple[object, ...]


def numbers(count: int) -> str:
    return f"(WITH RECURSIVE ids(id) AS (SELECT 0 UNION ALL SELECT id + 1 FROM ids WHERE id + 1 < {count}) SELECT id FROM ids) ids"


def schema(rows: int, partitions: int = 0) -> Iterator[str]:
    """Each user is in two teams, a team has projects, and a project has tasks."""
    yield "CREATE TABLE members(id integer PRIMARY KEY, user_id integer, team integer)"
    yield "CREATE TABLE projects(id integer PRIMARY KEY, team integer)"
    tasks = "CREATE TABLE tasks(id integer PRIMARY KEY, project integer, version integer, title text)"
    yield f"{tasks} PARTITION BY RANGE (id)" if partitions else tasks
    for nth in range(partitions):
        bounds = f"FROM ({nth * rows // partitions}) TO ({(nth + 1) * rows // partitions})"
        yield f"CREATE TABLE tasks_{nth} PARTITION OF tasks FOR VALUES {bounds}"
    yield f"INSERT INTO members SELECT id, id / 2, id FROM {numbers(TEAMS)}"
    yield f"INSERT INTO projects SELECT id, id % {TEAMS} FROM {numbers(PROJECTS)}"
    yield fill_tasks(rows)


def fill_tasks(rows: int) -> str:
    project = f"CASE id % 2 WHEN 0 THEN id / 2 % {PROJECTS} ELSE {LARGE_PROJECT} END"
    return f"INSERT INTO tasks SELECT id, {project}, 0, '{'Review the invoice. ' * 3}' || id FROM {numbers(rows)}"


class Application:
    """One session. `begin` starts a transaction with the locks that a commit needs."""

    def __init__(self, connection: Any, begin: str) -> None:
        self.connection = connection
        self.begin = begin
        # Keeps the probe from waiting for the application's own work.
        self.turn = threading.RLock()
        self.longest_wait = 0.0
        self.failed_commits = 0

    def commit(self, *statements: str) -> None:
        self._transact(*statements, "COMMIT")

    def _transact(self, *statements: str) -> None:
        with self.turn:
            start = time.monotonic()
            try:
                for statement in (self.begin, *statements):
                    self.connection.execute(statement)
            except (sqlite3.Error, psycopg.Error):
                self.failed_commits += 1
                self.connection.rollback()
            self.longest_wait = max(self.longest_wait, time.monotonic() - start)

    @contextmanager
    def probing(self) -> Iterator[None]:
        """Resets the figures, and keeps taking the locks of a commit. It writes nothing, so an idle database stays idle."""
        self.longest_wait = 0.0
        self.failed_commits = 0
        done = threading.Event()

        def probe() -> None:
            while not done.wait(0.02):
                self._transact("ROLLBACK")

        thread = threading.Thread(target=probe)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def rows(self, user: int | None = None) -> set[Row]:
        """Returns all watched rows, or those that a user may read."""
        teams = f"SELECT team FROM members WHERE user_id = {user}"
        granted = {
            "members": f"user_id = {user}",
            "projects": f"team IN ({teams})",
            "tasks": f"project IN (SELECT id FROM projects WHERE team IN ({teams}))",
        }
        rows: set[Row] = set()
        with self.turn:
            for table in TABLES:
                condition = "true" if user is None else granted[table]
                rows.update(self.connection.execute(f"SELECT '{table}', * FROM {table} WHERE {condition}").fetchall())
        return rows
