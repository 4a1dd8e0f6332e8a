"""`make bench-users`: the CPU time of `kvwatch serve --key --jwt-key-file` with few and with many users. Needs Linux.

One server follows a SQLite table with triggers. Each user has their own token and connection. Each change is one commit
to a row of a connected user. Commits come in rounds of 100, for different users, and a round waits for all deliveries.

With `--visitors`, it measures clients without a token instead. All of them watch the newest posts of one board, so each change
goes to everybody. This one process reads all streams, and its own time is part of the delays.
"""

import argparse
import base64
import contextlib
import hmac
import json
import pathlib
import random
import resource
import selectors
import socket
import sqlite3
import statistics
import subprocess
import tempfile
import time
import urllib.parse
from collections.abc import Callable, Iterator

from usage import cpu_seconds, proc_field

SECRET = "0123456789abcdef" * 4
# The server's heartbeat. A measurement of this length includes one for each user.
PERIOD = 15
FEW = 100
# The rows of the users whose states are measured.
STATES = [100, 1_000, 10_000]
FORUM = ["--key=boards=", "--key=posts=board_id", "--public=boards", "--public=posts.board_id=boards.id"]
WINDOW = urllib.parse.urlencode({"state": "true", "rows": '{"table":"posts","where":{"board_id":1},"last":50}'})
POSTS = 30


def token(user: int) -> str:
    rows = [{"table": "todos", "where": {"user_id": user}}]
    claims = {"sub": str(user), "aud": "kvwatch", "exp": time.time() + 86_400, "kvwatch": {"rows": rows}}
    parts = [json.dumps(part).encode() for part in [{"alg": "HS256"}, claims]]
    message = b".".join(base64.urlsafe_b64encode(part).rstrip(b"=") for part in parts)
    return (message + b"." + base64.urlsafe_b64encode(hmac.digest(SECRET.encode(), message, "sha256")).rstrip(b"=")).decode()


def read_until(connection: socket.socket, marker: bytes) -> None:
    seen = b""
    while marker not in seen:
        data = connection.recv(1 << 16)
        if not data or data.startswith((b"HTTP/1.1 4", b"HTTP/1.1 5")):
            raise RuntimeError(f"the server has refused or closed a stream: {data!r}")
        seen = seen[-len(marker) :] + data


def read_all_until(connections: list[socket.socket], marker: bytes) -> None:
    with selectors.DefaultSelector() as waiting:
        for connection in connections:
            waiting.register(connection, selectors.EVENT_READ)
        while waiting.get_map():
            for key, _ in waiting.select():
                assert isinstance(key.fileobj, socket.socket)
                read_until(key.fileobj, marker)
                waiting.unregister(key.fileobj)


class Server:
    def __init__(self, stack: contextlib.ExitStack, line: list[str | pathlib.Path]) -> None:
        self.process = stack.enter_context(subprocess.Popen([*line, "--listen", "0"], stdout=subprocess.PIPE, text=True))
        stack.callback(self.process.kill)
        assert self.process.stdout
        self.pid, self.port = self.process.pid, int(self.process.stdout.readline().rsplit(":", 1)[1].strip("/\n"))

    def memory(self) -> int:
        return proc_field(self.pid, "status", "VmRSS") * 1024

    def cpu(self) -> float:
        return cpu_seconds(self.pid)

    def request(self, query: str, headers: str = "") -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", self.port), timeout=120)
        connection.sendall(f"GET /v1/watch?{query} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n".encode())
        return connection

    def watch(self, user: int, state: bool = False) -> socket.socket:
        return self.request(f"state={state}", f"Authorization: Bearer {token(user)}\r\n")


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


def fill(database: sqlite3.Connection, users: int, rows: int) -> None:
    """Row n belongs to user n % users. Users with negative numbers have that many rows."""
    database.execute("PRAGMA journal_mode = WAL")
    database.execute("PRAGMA synchronous = OFF")
    database.execute("CREATE TABLE todos(id INTEGER PRIMARY KEY, user_id INTEGER, title TEXT)")
    with database:
        database.executemany("INSERT INTO todos VALUES(?, ?, 'buy milk')", ((it, it % users) for it in range(rows)))
        database.executemany("INSERT INTO todos VALUES(NULL, ?, 'buy milk')", [(-n,) for n in STATES for _ in range(n)])


def measure_states(server: Server) -> None:
    for rows in STATES:
        before, count = server.cpu(), 0
        while server.cpu() - before < 1:
            with server.watch(-rows, state=True) as connection:
                read_until(connection, b"event: ready")
            count += 1
        print(f"a state of {rows} rows, with its connection: {(server.cpu() - before) / count * 1e3:.2f} ms", flush=True)


def measure_changes(server: Server, database: sqlite3.Connection, streams: list[socket.socket], users: int, rows: int) -> float:
    """Returns the CPU seconds per change, without those that the idle server takes anyway."""
    before = server.cpu()
    time.sleep(PERIOD)
    idle, before = server.cpu() - before, server.cpu()
    numbers, end, count = random.Random(1), time.monotonic() + PERIOD, 0
    while time.monotonic() < end:
        chosen, title = numbers.sample(range(len(streams)), FEW), f"~{len(streams)}-{count}~"
        for user in chosen:
            with database:
                database.execute("UPDATE todos SET title = ? WHERE id = ?", (title, numbers.randrange(user, rows, users)))
        for user in chosen:
            read_until(streams[user], title.encode())
        count += FEW
    busy = server.cpu() - before
    print(f"{len(streams)} users: {(busy - idle) / count * 1e6:.0f} µs per change, or {busy / count * 1e6:.0f} µs", end=" ")
    print(f"with the heartbeats ({count} changes; idle: {idle / PERIOD:.1%} of a core)", flush=True)
    return (busy - idle) / count


def measure_users(kvwatch: str, directory: pathlib.Path, users: int, rows: int) -> None:
    with contextlib.ExitStack() as stack:
        file, secret = directory / "todo.db", directory / "secret"
        secret.write_text(SECRET)
        database = stack.enter_context(contextlib.closing(sqlite3.connect(file, timeout=120)))
        fill(database, users, rows)
        subprocess.run([kvwatch, "install", file, "--table", "todos"], check=True, stdout=subprocess.DEVNULL)
        server = Server(stack, [kvwatch, "serve", file, "--key", "todos=user_id", "--jwt-key-file", secret])
        print(f"the start with {rows} rows: {server.cpu():.1f} s, {server.memory() / 2**20:.0f} MiB", flush=True)
        measure_states(server)
        streams: list[socket.socket] = []
        costs = []
        for connected in [FEW, users]:
            while len(streams) < connected:
                group = [server.watch(user) for user in range(len(streams), min(connected, len(streams) + 100))]
                for connection in group:
                    read_until(stack.enter_context(connection), b"event: hello")
                streams += group
            costs.append(measure_changes(server, database, streams, users, rows))
        print(f"ratio of the costs per change: {costs[1] / costs[0]:.2f}")


def fill_forum(database: sqlite3.Connection) -> None:
    """Ten boards of 1,000 posts, each of about 150 bytes."""
    database.executescript("""PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF;
        CREATE TABLE boards(id INTEGER PRIMARY KEY); CREATE TABLE posts(id INTEGER PRIMARY KEY, board_id INTEGER, body TEXT)""")
    with database:
        database.executemany("INSERT INTO boards VALUES(?)", [(board,) for board in range(10)])
        database.executemany("INSERT INTO posts VALUES(NULL, ?, ?)", [(post % 10, "x" * 100) for post in range(10_000)])


def admit(stack: contextlib.ExitStack, server: Server, visitors: int) -> list[socket.socket]:
    """All visitors ask at once, and get their windows."""
    streams = [stack.enter_context(server.request(WINDOW)) for _ in range(visitors)]
    read_all_until(streams, b"event: ready")
    return streams


def measure_visitors(kvwatch: str, file: pathlib.Path, visitors: int) -> None:
    with contextlib.ExitStack() as stack:
        database = stack.enter_context(contextlib.closing(sqlite3.connect(file, timeout=120)))
        fill_forum(database)
        subprocess.run([kvwatch, "install", file, "--table=boards", "--table=posts"], check=True, stdout=subprocess.DEVNULL)
        line: list[str | pathlib.Path] = [kvwatch, "serve", file, *FORUM, f"--max-streams={2 * visitors}"]
        server = Server(stack, line)
        empty = server.memory()
        with contextlib.ExitStack() as connections:
            streams = admit(connections, server, visitors)
            delays, before = [], server.cpu()
            for post in range(POSTS):
                body, start = f"~{post}~".ljust(100, "x"), time.monotonic()
                with database:
                    database.execute("INSERT INTO posts VALUES(NULL, 1, ?)", [body])
                read_all_until(streams, body.encode())
                delays.append(time.monotonic() - start)
            cpu = (server.cpu() - before) / POSTS / visitors
            memory = (server.memory() - empty) / visitors
            start = time.monotonic()
            server.process.terminate()
            server.process.wait()
        server = Server(stack, line)
        admit(stack, server, visitors)
        restart = time.monotonic() - start
        print(f"{visitors} visitors: {memory / 1e3:.0f} kB per stream, {cpu * 1e6:.1f} µs per change and visitor,", end=" ")
        print(f"the last one after {statistics.median(delays) * 1e3:.0f} ms (at most {max(delays) * 1e3:.0f}),", end=" ")
        print(f"all back {restart:.1f} s after a restart, for {server.cpu():.1f} s of CPU time", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description="Measures `kvwatch serve` with one token per user, or with visitors.")
    parser.add_argument("kvwatch", help="the path of the command")
    parser.add_argument("--users", type=int, default=10_000)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--visitors", type=int, nargs="+", help="these numbers of visitors, each below half of the open files")
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with tempfile.TemporaryDirectory() as name:
        directory = pathlib.Path(name)
        if options.visitors:
            for nth, visitors in enumerate(options.visitors):
                measure_visitors(options.kvwatch, directory / f"forum{nth}.db", visitors)
        else:
            measure_users(options.kvwatch, directory, options.users, options.rows)


if __name__ == "__main__":
    main()
