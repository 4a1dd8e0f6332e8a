"""How the CPU time of the command and of the server grows with tables, partitions and columns.

SIZES=10,100 sets the sizes. ONLY=regex keeps the rows whose title matches, such as `tables, slot`.
"""

import os
import re
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path
from urllib.request import urlopen

from harness import KVWATCH, PROGRAMS, TIMEOUT, Database, wait
from usage import cpu_seconds, proc_field, reaped_cpu_seconds

SIZES = [int(size) for size in (os.environ.get("SIZES") or "10,100,1000").split(",")]
ONLY = os.environ.get("ONLY") or ""
COMMITS = 100
IDLE_SECONDS = 3
COLUMNS = "id int PRIMARY KEY, v text"


def create_tables(database: Database, size: int) -> list[str]:
    tables = [f"t{nth}" for nth in range(size)]
    for table in tables:
        database.sql(f"CREATE TABLE {table}({COLUMNS}); INSERT INTO {table} SELECT generate_series(0, 9)")
    return tables


def create_partitions(database: Database, size: int) -> list[str]:
    database.sql(f"CREATE TABLE t0({COLUMNS}) PARTITION BY RANGE (id)")
    for nth in range(size):
        database.sql(f"CREATE TABLE p{nth} PARTITION OF t0 FOR VALUES FROM ({10 * nth}) TO ({10 * nth + 10})")
    database.sql(f"INSERT INTO t0 SELECT generate_series(0, {10 * size - 1})")
    return ["t0"]


def create_columns(database: Database, size: int) -> list[str]:
    more = "".join(f", c{nth} int DEFAULT {nth}" for nth in range(size))
    database.sql(f"CREATE TABLE t0({COLUMNS}{more}); INSERT INTO t0 SELECT generate_series(0, 999)")
    return ["t0"]


def server_seconds(database: Database) -> float:
    """Returns the CPU time of all processes that the server has had, except for the benchmark's session."""
    own = database.connection.info.backend_pid
    server = int(Path(f"/proc/{own}/stat").read_text().rsplit(") ", 1)[1].split()[1])
    children = Path(f"/proc/{server}/task/{server}/children")
    while True:
        pids = children.read_text()
        try:
            seconds = reaped_cpu_seconds(server) + sum(cpu_seconds(int(pid)) for pid in pids.split() if int(pid) != own)
        except OSError:
            continue
        # A process that has ended meanwhile may count twice.
        if children.read_text() == pids:
            return seconds


@contextmanager
def following(line: list[str]) -> Iterator[tuple[int, Callable[[str], None]]]:
    """Yields the command's process, and a function that waits until row 0 of `t0` arrives with a text."""
    with ExitStack() as stack:
        output = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "output"
        file = stack.enter_context(output.open("w"))
        process = stack.enter_context(subprocess.Popen(line, stdout=file, stderr=file))
        stack.callback(process.terminate)

        def has(text: str) -> bool:
            printed = output.read_text()
            assert process.poll() is None, printed[-1000:]
            return text in printed

        def expect(text: str) -> None:
            if "serve" not in line:
                return wait(lambda: has(text))
            wait(lambda: has("listening on "))
            address = output.read_text().partition("listening on ")[2].partition("\n")[0]
            with urlopen(f"{address}v1/watch?key=t0/0&state=true", timeout=TIMEOUT) as stream:
                assert any(text.encode() in event for event in stream), "the stream has ended"

        yield process.pid, expect


def measure(database: Database, line: list[str], tables: list[str]) -> str:
    def mark() -> str:
        return str(database.sql("UPDATE t0 SET v = gen_random_uuid() WHERE id = 0 RETURNING v")[0])

    def commits() -> None:
        for nth in range(COMMITS):
            database.sql(f"UPDATE {tables[nth % len(tables)]} SET v = random() WHERE id = 1")
            time.sleep(0.02)
        expect(mark())

    def migration() -> None:
        database.sql("ALTER TABLE t0 ADD added int")
        expect(mark())

    first = mark()
    before = [0.0, server_seconds(database)]
    cells = []
    with following(line) as (pid, expect):
        steps: list[Callable[[], None]] = [lambda: expect(first), lambda: time.sleep(IDLE_SECONDS), commits, migration]
        for step in steps:
            step()
            after = [cpu_seconds(pid), server_seconds(database)]
            cells.append(" +".join(f"{(new - old) * 1000:6.0f}" for old, new in zip(before, after, strict=True)))
            before = after
        sessions = database.sql("SELECT pid FROM pg_stat_activity WHERE application_name = 'kvwatch'")
        cells.append(f"{max(proc_field(session, 'status', 'VmHWM') for session in sessions) // 1024:10} MiB")
    database.sql("ALTER TABLE t0 DROP added")
    return "   ".join(cells)


def measure_modes(database: Database, title: str, tables: list[str]) -> None:
    chosen = [f"--table={table}" for table in tables]
    commands = {"tail": [], "run": ["--", "cat"], "serve": ["--listen=0"]}
    for mode, flags in {"polling": chosen, "stream": chosen, "slot": ["--slot=bench"]}.items():
        rows = {command: f"{title}, {mode}, {command}" for command in commands if (mode, command) != ("slot", "serve")}
        rows = {command: row for command, row in rows.items() if re.search(ONLY, row)}
        if rows and mode != "polling":
            before = server_seconds(database)
            install = [KVWATCH, "install", database.url, *chosen, *([*flags, "--allow-unlimited-wal"] if mode == "slot" else [])]
            subprocess.run(install, capture_output=True, check=True)
            print(f"  {f'{title}, {mode}, install':<42}{'':>6} +{(server_seconds(database) - before) * 1000:6.0f}")
        for (command, row), (name, path) in product(rows.items(), PROGRAMS.items()):
            state = [] if mode == "slot" or command == "serve" else ["--state"]
            line = [path, command, database.url, *flags, *state, *commands[command]]
            print(f"  {row:<33}{name:<9}{measure(database, line, tables)}")


def schemas(database: Database) -> None:
    steps = ["start", f"{IDLE_SECONDS} s idle", f"{COMMITS} commits", "ADD COLUMN", "session's peak"]
    print(f"  {'CPU ms of the command + the server':<39}{''.join(f'{step:>17}' for step in steps)}")
    shapes = {"tables": create_tables, "partitions": create_partitions, "columns": create_columns}
    for (shape, create), size in product(shapes.items(), SIZES):
        database.sql("CREATE DATABASE shaped")
        shaped = Database(database.url.removesuffix("postgres") + "shaped")
        tables = create(shaped, size)
        shaped.sql("ANALYZE")
        measure_modes(shaped, f"{size} {shape}", tables)
        shaped.drop_slots()
        shaped.connection.close()
        database.sql("DROP DATABASE shaped WITH (FORCE)")
