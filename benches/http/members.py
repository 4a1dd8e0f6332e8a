"""`make bench-members`: the CPU time of one change of membership in `kvwatch serve --grant`, with few and with many users.

Users are in teams of ten, and each has a connection. A change moves one user to another team. Its cost includes a new
connection and state for everybody in both teams, because the rules grant the names of teammates. Needs Linux.
"""

import argparse
import contextlib
import pathlib
import random
import resource
import socket
import sqlite3
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator

from users import FEW, PERIOD, SECRET, Server, read_until

TEAM = 10
RULES = [
    "--grant=members.user_id=token.sub",
    "--grant=tasks.team=members.team",
    "--alias=teammates=members",
    "--grant=teammates.team=members.team",
    "--grant=people.id=teammates.user_id",
]


def fill(database: sqlite3.Connection, users: int) -> None:
    # With `user_id` as the whole key, `people` would inherit its groups, and a change would reset only the moved user.
    database.execute("CREATE TABLE members(user_id INTEGER, team INTEGER, PRIMARY KEY(user_id, team))")
    database.execute("CREATE TABLE tasks(id INTEGER PRIMARY KEY, team INTEGER, title TEXT)")
    database.execute("CREATE TABLE people(id INTEGER PRIMARY KEY, name TEXT)")
    rows = [(user, user // TEAM) for user in range(users)]
    with database:
        database.executemany("INSERT INTO members VALUES(?, ?)", rows)
        database.executemany("INSERT INTO tasks VALUES(?, ?, 'buy milk')", rows)
        database.execute("INSERT INTO people SELECT user_id, 'Ann' FROM members")


def connect(server: Server, user: int) -> socket.socket:
    connection = server.watch(user, state=True)
    read_until(connection, b"event: ready")
    return connection


def measure(server: Server, database: sqlite3.Connection, streams: list[socket.socket]) -> float:
    """Returns the CPU seconds per change, without those that the idle server takes anyway."""
    before = server.cpu()
    time.sleep(PERIOD)
    idle, before = server.cpu() - before, server.cpu()
    numbers, end, count = random.Random(1), time.monotonic() + PERIOD, 0
    while time.monotonic() < end:
        home, other = numbers.sample(range(len(streams) // TEAM), 2)
        user = home * TEAM + numbers.randrange(TEAM)
        for team in [other, home]:
            with database:
                database.execute("UPDATE members SET team = ? WHERE user_id = ?", (team, user))
            for mate in [number * TEAM + nth for number in [home, other] for nth in range(TEAM)]:
                with streams[mate] as old:
                    read_until(old, b"event: end")
                streams[mate] = connect(server, mate)
            count += 1
    cost = (server.cpu() - before - idle) / count
    print(f"{len(streams)} users: {cost * 1e6:.0f} µs per change ({count} changes; idle: {idle / PERIOD:.1%} of a core)")
    return cost


@contextlib.contextmanager
def serving(kvwatch: str, rules: list[str], create: Callable[[sqlite3.Connection], None]) -> Iterator[tuple[Server, sqlite3.Connection]]:
    """Serves a temporary database, with triggers on each table that `create` makes."""
    with contextlib.ExitStack() as stack:
        directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        file, secret = directory / "teams.db", directory / "secret"
        secret.write_text(SECRET)
        database = stack.enter_context(contextlib.closing(sqlite3.connect(file, timeout=120)))
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("PRAGMA synchronous = OFF")
        create(database)
        tables = [f"--table={name}" for (name,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
        subprocess.run([kvwatch, "install", file, *tables], check=True, stdout=subprocess.DEVNULL)
        yield Server(stack, [kvwatch, "serve", file, *rules, f"--jwt-key-file={secret}", "--jwt-audience=kvwatch"]), database


def run(kvwatch: str, users: int) -> float:
    with serving(kvwatch, RULES, lambda database: fill(database, users)) as (server, database):
        return measure(server, database, [connect(server, user) for user in range(users)])


def main() -> None:
    parser = argparse.ArgumentParser(description="Measures a change of membership in `kvwatch serve --grant`.")
    parser.add_argument("kvwatch", help="the path of the command")
    parser.add_argument("--users", type=int, default=10_000)
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    few, many = (run(options.kvwatch, users) for users in [FEW, options.users])
    print(f"ratio of the costs per change: {many / few:.2f}")


if __name__ == "__main__":
    main()
