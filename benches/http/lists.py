"""The parts of `make bench-page` about long lists: the cost of a window, and of a changed grant beside many rows."""

import concurrent.futures
import functools
import importlib
import json
import pathlib
import socket
import sqlite3
import statistics
import time
import urllib.parse
from collections.abc import Callable
from typing import Any

from users import Server, read_until, serving, token

USER = 7
GRANT_ROWS = 60_000
PAGE_ROWS = 200_000
SERVER_ROWS = 1_000_000
GRANT_CHANGES = 10
# The least duration of each measurement of the server, in seconds.
PERIOD = 5
# The pause between two commits for the other stream, in seconds.
PAUSE = 0.01
MEMBERS = ["--grant=members.user_id=token.sub", "--grant=clock"]
PLAIN = [*MEMBERS, "--grant=posts.board_id=members.board_id"]
GROUPED = [
    *MEMBERS,
    "--key=boards=",
    "--set=seen=boards",
    "--grant=seen.id=members.board_id",
    "--grant=seen if visibility=public",
    "--grant=boards.id=seen.id",
    "--key=posts=board_id,created_at",
    "--grant=posts.board_id=seen.id",
]
BOARD: dict[str, Any] = {"table": "posts", "where": {"board_id": 1}}
IMPORT = """
const [source, token] = args;
const { LiveMap, parseRow } = await import(URL.createObjectURL(new Blob([source], { type: "text/javascript" })));
window.openMap = (options) => (window.map = new LiveMap("/", { token: () => token, parse: parseRow, ...options })).ready;
return "select" in LiveMap.prototype;
"""
AWAIT_SIZE = """
while (map.size !== args[0]) await new Promise((resolve) => map.addEventListener("change", resolve, { once: true }));
"""


def fill(rows: int, database: sqlite3.Connection) -> None:
    """The user's board 1 has `rows` posts, and board 2 has one."""
    database.executescript(f"""
        CREATE TABLE boards(id INTEGER PRIMARY KEY, visibility TEXT);
        CREATE TABLE members(user_id INTEGER, board_id INTEGER, PRIMARY KEY(user_id, board_id));
        CREATE TABLE posts(id INTEGER PRIMARY KEY, board_id INTEGER, created_at TEXT, body TEXT);
        CREATE TABLE clock(id INTEGER PRIMARY KEY, tick TEXT);
        INSERT INTO boards VALUES(1, 'members'), (2, 'members');
        INSERT INTO members VALUES({USER}, 1);
        INSERT INTO posts VALUES(0, 2, '', '');
    """)
    with database:
        values = ((number, number, "Some words. " * 10) for number in range(1, rows + 1))
        database.executemany("INSERT INTO posts VALUES(?, 1, datetime(1700000000 + ?, 'unixepoch'), ?)", values)


def run(browser: Any, code: str, *arguments: object) -> Any:
    return browser.execute_script(f"return (async (...args) => {{ {code} }})(...arguments)", *arguments)


def print_row(*cells: object) -> None:
    print("| " + " | ".join(map(str, cells)) + " |", flush=True)


def print_head(title: str, *columns: str) -> None:
    print(f"\n{title}\n")
    print_row(*columns)
    print_row(*["---"] * len(columns))


def page_cpu(browser: Any) -> float:
    metrics = browser.execute_cdp_cmd("Performance.getMetrics", {})["metrics"]
    return next(metric["value"] for metric in metrics if metric["name"] == "TaskDuration")


def report_grant(browser: Any, program: str, modules: list[pathlib.Path]) -> None:
    title = f"A user joins or leaves a small board beside {GRANT_ROWS:,} rows. CPU time of the page's thread:"
    print_head(title, "module", "first change", "median")
    with serving(program, PLAIN, functools.partial(fill, GRANT_ROWS)) as (server, database):
        for module in modules:
            browser.get(f"http://127.0.0.1:{server.port}/livez")
            run(browser, IMPORT, module.read_text(), token(USER))
            size = run(browser, "await openMap(); return map.size")
            join = (f"INSERT INTO members VALUES({USER}, 2)", size + 2)
            leave = ("DELETE FROM members WHERE board_id = 2", size)
            browser.execute_cdp_cmd("HeapProfiler.collectGarbage", {})
            browser.execute_cdp_cmd("Performance.enable", {"timeDomain": "threadTicks"})
            costs = []
            for statement, expected in [join, leave] * (GRANT_CHANGES // 2):
                before = page_cpu(browser)
                with database:
                    database.execute(statement)
                run(browser, AWAIT_SIZE, expected)
                costs.append((page_cpu(browser) - before) * 1e3)
            browser.execute_cdp_cmd("Performance.disable", {})
            run(browser, "map.close()")
            print_row(module, f"{costs[0]:.0f} ms", f"{statistics.median(costs):.0f} ms")


def measure_bytes(browser: Any, link: Any, code: str, last: int) -> str:
    link.requests.clear()
    before = link.received
    ids = run(browser, f"await {code}; return [...map.values()].map((post) => post.id)", {**BOARD, "last": last})
    assert sorted(ids) == list(range(PAGE_ROWS - last + 1, PAGE_ROWS + 1)), "the window has the wrong rows"
    return f"{(link.received - before + sum(map(len, link.requests))) / 1e3:.1f} kB"


def report_bytes(browser: Any, program: str, modules: list[pathlib.Path]) -> None:
    print_head(f"A list of {PAGE_ROWS:,} rows. Bytes in both directions, with headers:", "module", "newest 50", "50 more")
    with serving(program, PLAIN, functools.partial(fill, PAGE_ROWS)) as (server, _):
        link = importlib.import_module("link").Link(f"127.0.0.1:{server.port}")
        for module in modules:
            browser.get(f"http://{link.address}/livez")
            has_select = run(browser, IMPORT, module.read_text(), token(USER))
            if not has_select:
                print_row(module, "no windows", "no windows")
                continue
            first = measure_bytes(browser, link, "openMap(args[0])", 50)
            more = measure_bytes(browser, link, "map.select([args[0]])", 100)
            run(browser, "map.close()")
            print_row(module, first, more)
        link.stop()


def open_stream(server: Server, **selector: str) -> socket.socket:
    """Returns a stream whose state has arrived."""
    connection = socket.create_connection(("127.0.0.1", server.port), timeout=120)
    query = urllib.parse.urlencode({"state": "true", **selector})
    connection.sendall(f"GET /v1/watch?{query} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token(USER)}\r\n\r\n".encode())
    read_until(connection, b"event: ready")
    return connection


def repeat_load(server: Server, rows: dict[str, Any]) -> float:
    """Loads these rows without a pause, and returns the server's CPU seconds per load."""
    before = server.cpu()
    end = time.monotonic() + PERIOD
    count = 0
    while time.monotonic() < end:
        open_stream(server, rows=json.dumps(rows)).close()
        count += 1
    return (server.cpu() - before) / count


def measure_delay(server: Server, database: sqlite3.Connection, work: Callable[[], object]) -> list[str]:
    """Returns the median and the longest time from a commit to another stream, while `work` runs."""
    delays = []
    with open_stream(server, prefix="clock/") as stream, concurrent.futures.ThreadPoolExecutor() as pool:
        job = pool.submit(work)
        while not job.done():
            tick = f"~{time.monotonic_ns()}~"
            with database:
                database.execute("REPLACE INTO clock VALUES(1, ?)", (tick,))
            start = time.monotonic()
            read_until(stream, tick.encode())
            delays.append((time.monotonic() - start) * 1e3)
            time.sleep(PAUSE)
        job.result()
    return [f"{statistics.median(delays):.1f} ms", f"{max(delays):.1f} ms"]


def report_server(program: str) -> None:
    title = f"One prefix with {SERVER_ROWS:,} rows. The server's CPU time per load, and the delay of another stream meanwhile:"
    print_head(title, "table", "load", "CPU time", "share of all rows", "delay, median", "delay, longest")
    for table, rules in [("plain, by id", PLAIN), ("grouped, by time", GROUPED)]:
        with serving(program, rules, functools.partial(fill, SERVER_ROWS)) as (server, database):
            print_row(table, "none", "", "", *measure_delay(server, database, lambda: time.sleep(PERIOD)))
            costs = []
            for name, rows in [("all rows", BOARD), ("newest 50", {**BOARD, "last": 50})]:
                # The commits for the other stream cost CPU time too, so they get a run of their own.
                costs.append(repeat_load(server, rows))
                delays = measure_delay(server, database, functools.partial(repeat_load, server, rows))
                print_row(table, name, f"{costs[-1] * 1e3:.0f} ms", f"{costs[-1] / costs[0]:.0%}", *delays)
