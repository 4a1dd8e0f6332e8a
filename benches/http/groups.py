"""`make bench-groups`: the cost of rules that grant comments by issue, and issues by team or by a list. Needs Linux.

First, ten users read a team with few or many issues, each with a comment. A new issue is one commit, which waits for
all deliveries. In the public variant every issue is public, and half of the users are outside the team.
Then an issue with many comments gets one more reader in its list, while its other readers are connected.
"""

import argparse
import contextlib
import json
import socket
import sqlite3
import statistics
import time

from usage import proc_field, reset_peak_memory
from users import FEW, Server, read_until, serving

TEAM = 10
COMMENTS = "--grant=comments.issue_id=issues.id"
BY_TEAM = ["--grant=members.user_id=token.sub", "--grant=issues.team=members.team", COMMENTS]
BY_TEAM_OR_PUBLIC = [
    "--grant=members.user_id=token.sub",
    "--set=seen=issues",
    "--grant=seen.team=members.team",
    "--grant=seen if sharing=public",
    "--key=issues=team",
    "--grant=issues.id=seen.id",
    "--grant=comments.issue_id=seen.id",
]
RULES = {"private": BY_TEAM, "public": BY_TEAM_OR_PUBLIC}
BY_LIST = ["--grant=issues.reader_ids has token.sub", COMMENTS]
# New issues are deleted after a round of this many, so that the team keeps its size.
ROUND = 20
READERS = 50
# Each of these measurements of a new reader has a new server, whose allocator has no freed memory to reuse.
SERVERS = 5


def connect(server: Server, user: int) -> socket.socket:
    connection = server.watch(user, state=True)
    read_until(connection, b"event: ready")
    return connection


def fill(database: sqlite3.Connection, sharing: str, issues: int, comments: int) -> None:
    """Issues and comments count from 0. Each issue has an equal share of the comments."""
    database.execute("CREATE TABLE members(user_id INTEGER PRIMARY KEY, team INTEGER)")
    database.execute("CREATE TABLE issues(id INTEGER PRIMARY KEY, team INTEGER, sharing TEXT, reader_ids TEXT, title TEXT)")
    database.execute("CREATE TABLE comments(id INTEGER PRIMARY KEY, issue_id INTEGER, body TEXT)")
    with database:
        database.executemany("INSERT INTO members VALUES(?, 1)", [(user,) for user in range(TEAM)])
        database.executemany("INSERT INTO issues VALUES(?, 1, ?, '[]', 'it crashes')", ((id, sharing) for id in range(issues)))
        database.executemany("INSERT INTO comments VALUES(?, ?, ?)", ((id, id % issues, "me too " * 30) for id in range(comments)))


def memory(server: Server, field: str) -> float:
    """A field of the process's status, in MB."""
    return proc_field(server.pid, "status", field) * 1024 / 1e6


class Audience:
    """One stream per user. A user whose grant ends gets a new state, as a client would."""

    def __init__(self, server: Server, users: range) -> None:
        self.server, self.resets = server, 0
        self.streams = {user: connect(server, user) for user in users}

    def wait_for(self, marker: bytes) -> None:
        for user, stream in self.streams.items():
            if not receives(stream, marker):
                stream.close()
                self.streams[user] = connect(self.server, user)
                self.resets += 1

    def close(self) -> None:
        for stream in self.streams.values():
            stream.close()


def receives(stream: socket.socket, marker: bytes) -> bool:
    """Whether the marker arrives before an end or a reset."""
    seen = b""
    while marker not in seen:
        data = stream.recv(1 << 16)
        seen = seen[-64:] + data
        if not data or b"event: end" in seen or b"event: reset" in seen:
            return False
    return True


def idle_share(server: Server, seconds: float) -> float:
    before = server.cpu()
    time.sleep(seconds)
    return (server.cpu() - before) / seconds


def measure_issues(kvwatch: str, sharing: str, issues: int, seconds: float) -> float:
    """Returns the CPU seconds per new issue, without those that the idle server takes anyway."""
    first = TEAM // 2 if sharing == "public" else 0
    with (
        serving(kvwatch, RULES[sharing], lambda database: fill(database, sharing, issues, issues)) as (server, database),
        contextlib.closing(Audience(server, range(first, first + TEAM))) as audience,
    ):
        idle = idle_share(server, seconds / 5)
        end, busy, count, resets = time.monotonic() + seconds, 0.0, 0, 0
        while time.monotonic() < end:
            start, before, audience.resets = time.monotonic(), server.cpu(), 0
            for id in range(issues, issues + ROUND):
                with database:
                    database.execute("INSERT INTO issues VALUES(?, 1, ?, '[]', ?)", (id, sharing, f"~{id}~"))
                audience.wait_for(f"~{id}~".encode())
            busy += server.cpu() - before - idle * (time.monotonic() - start)
            count += ROUND
            resets += audience.resets
            with database:
                database.execute("DELETE FROM issues WHERE id >= ?", (issues,))
            audience.wait_for(b'"value":null')
    print(f"a new {sharing} issue among {issues}: {busy / count * 1e6:.0f} µs, {resets / count:g} resets", end=" ")
    print(f"({count} issues; idle: {idle:.1%} of a core)", flush=True)
    return busy / count


def measure_reader(kvwatch: str, comments: int) -> tuple[float, float, float, int]:
    """Returns the CPU seconds, the growth of resident memory and of its peak, and the resets."""

    def share(database: sqlite3.Connection, readers: int) -> None:
        with database:
            database.execute("UPDATE issues SET reader_ids = ?, title = ?", (json.dumps(list(range(readers))), f"~{readers}~"))

    def create(database: sqlite3.Connection) -> None:
        fill(database, "private", 1, comments)
        share(database, READERS)

    with (
        serving(kvwatch, BY_LIST, create) as (server, database),
        contextlib.closing(Audience(server, range(READERS))) as audience,
        connect(server, READERS) as newcomer,
    ):
        reset_peak_memory(server.pid)
        resident, before = memory(server, "VmRSS"), server.cpu()
        share(database, READERS + 1)
        # Only the last part of a transaction has an id.
        read_until(newcomer, b"event: changes\nid:")
        audience.wait_for(f"~{READERS + 1}~".encode())
        return server.cpu() - before, memory(server, "VmRSS") - resident, memory(server, "VmHWM") - resident, audience.resets


def main() -> None:
    parser = argparse.ArgumentParser(description="Measures rules whose rows inherit their groups.")
    parser.add_argument("kvwatch", help="the path of the command")
    parser.add_argument("--issues", type=int, default=100_000)
    parser.add_argument("--comments", type=int, default=1_000, help="those of the issue that gets a new reader")
    parser.add_argument("--seconds", type=float, default=10, help="the length of each measurement of new issues")
    options = parser.parse_args()
    for sharing in RULES:
        few, many = (measure_issues(options.kvwatch, sharing, issues, options.seconds) for issues in [FEW, options.issues])
        print(f"ratio of the costs per {sharing} issue: {many / few:.2f}", flush=True)
    runs = [measure_reader(options.kvwatch, options.comments) for _ in range(SERVERS)]
    seconds, growth, peak, resets = map(statistics.median, zip(*runs))
    print(f"reader {READERS + 1} of an issue with {options.comments} comments: {seconds * 1e3:.1f} ms, {growth:.1f} MB more memory,", end=" ")
    print(f"{peak:.1f} MB at the peak, {resets:g} resets (median of {SERVERS} servers)")


if __name__ == "__main__":
    main()
