"""The command that KVWATCH names, on PostgreSQL: bench.py [peers|cost|polls|idle|memory|refusal|bulk|slot|load|far|schemas].

ROUNDS=n sets the rounds, and ROWS=n the largest table. A row has an integer key and 100 bytes of text.
BASELINE=path measures a second command in turns with the first, except in `far`.
The server runs on loopback, without fsync. CPU time and memory come from Linux's /proc.
"""

import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import product
from statistics import median

from cluster import Cluster, program
from cost import cost, polls
from harness import (
    KVWATCH,
    PROGRAMS,
    TIMEOUT,
    Database,
    Process,
    has_output,
    read_until,
    started,
    wait,
)
from link import Link
from schemas import schemas
from usage import cpu_seconds, proc_field

ROUNDS = int(os.environ.get("ROUNDS") or 3)
ROWS = int(os.environ.get("ROWS") or 1_000_000)
ROWS_PER_COMMIT = 1000
IDLE_SECONDS = 20

# Like the other peers, it prints every row. It writes once per transaction.
NPM_CLIENT = r"""
const { LogicalReplicationService, PgoutputPlugin } = require("pg-logical-replication");
const service = new LogicalReplicationService({ connectionString: process.argv[1] }, { acknowledge: { auto: false } });
let lines = "";
service.on("data", (_, message) => {
  if (message.new) lines += JSON.stringify(message.new) + "\n";
  if (message.tag === "commit") { process.stdout.write(lines); lines = ""; }
});
service.subscribe(new PgoutputPlugin({ protoVersion: 1, publicationNames: ["peer"] }), "peer");
"""


def mebibytes(pid: int, field: str) -> float:
    return proc_field(pid, "status", field) / 1024


def measure_peer(database: Database, process: Process) -> tuple[float, float]:
    """Returns the rows per second of a backlog, and the median milliseconds from an INSERT to its output."""

    def mark(name: object) -> bytes:
        database.sql(f"INSERT INTO stream(v) VALUES ('<mark {name}>')")
        return f"<mark {name}>".encode()

    def backlog(commits: int) -> float:
        # The writer would otherwise set the pace.
        process.send_signal(signal.SIGSTOP)
        for _ in range(commits):
            database.sql(f"INSERT INTO stream(v) SELECT repeat('x', 100) FROM generate_series(1, {ROWS_PER_COMMIT})")
        last = mark("backlog")
        start = time.perf_counter()
        process.send_signal(signal.SIGCONT)
        read_until(process, last)
        return commits * ROWS_PER_COMMIT / (time.perf_counter() - start)

    def delay(nth: int) -> float:
        time.sleep(0.003)
        start = time.perf_counter()
        read_until(process, mark(nth))
        return (time.perf_counter() - start) * 1000

    database.wait_for_streams(1)
    # `tail` starts at the present, which may be after its stream has started.
    wait(lambda: mark("probe") and has_output(process, 0.1))
    read_until(process, mark("start"))
    commits = max(1, ROWS // 10 // ROWS_PER_COMMIT)
    # The first backlog warms up Node's compiler and everyone's buffers.
    backlog(commits // 3 + 1)
    return backlog(commits), median(delay(nth) for nth in range(300))


def install_slot(database: Database, table: str, *flags: str) -> None:
    line = [KVWATCH, "install", database.url, "--slot=peer", "--table", table, "--allow-unlimited-wal", *flags]
    subprocess.run(line, capture_output=True, check=True)


def slot(database: Database) -> None:
    """Measures the start on a table of 3 * ROWS rows, and a transaction of ROWS kB."""
    table = database.table(3 * ROWS)
    database.sql("CREATE TABLE large(id integer PRIMARY KEY, v text)")
    for name in [table, "large"]:
        install_slot(database, name)
    end = b"<end>"
    for command, words in {"tail": [], "run": ["--", "tail", "-n", "1"]}.items():
        database.sql(f"UPDATE {table} SET v = '<end>' WHERE id = 1")
        start = time.perf_counter()
        with started(KVWATCH, command, database.url, "--slot=peer", *words) as process:
            read_until(process, end)
            print(f"  {command}: first line after {time.perf_counter() - start:.2f} s, {mebibytes(process.pid, 'VmHWM'):.0f} MiB")
            database.sql(f"""TRUNCATE large; INSERT INTO large SELECT id, repeat('x', 1000) FROM generate_series(1, {ROWS}) id;
                INSERT INTO large VALUES (0, '<end>')""")
            start = time.perf_counter()
            read_until(process, end)
            seconds = time.perf_counter() - start
            print(f"  {command}: {ROWS / 1000:,.0f} MB in one transaction, {seconds:.1f} s, {mebibytes(process.pid, 'VmHWM'):.0f} MiB")
            wait(lambda: not retains_log(database))
        wait(lambda: not database.sql("SELECT 1 FROM pg_replication_slots WHERE active"))


def machine_cpu_seconds() -> float:
    """Includes the server, and the short processes of `run`."""
    with open("/proc/stat") as file:
        user, nice, system, _idle, _iowait, irq, softirq = map(int, file.readline().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def load(database: Database) -> None:
    """Measures the load of 3 * ROWS existing rows."""
    table = database.table(3 * ROWS)
    # Other parts have other tables in the slot, and no state.
    forget_slot = "DROP PUBLICATION IF EXISTS slot_peer_kvwatch"
    database.sql(forget_slot)
    commands = {"tail": [], "run": ["--", "cat"], "run --max-rows=10000": ["--", "cat"]}
    for _, (name, path), (command, words) in product(range(ROUNDS), PROGRAMS.items(), commands.items()):
        install_slot(database, table, "--state")
        start = time.perf_counter()
        cpu_before = machine_cpu_seconds() - time.process_time()
        with started(path, *command.split(), database.url, "--slot=peer", *words) as process:
            read_until(process, b'"type":"ready"', may_reset=True)
            rate = 3 * ROWS / (time.perf_counter() - start)
            cpu = machine_cpu_seconds() - time.process_time() - cpu_before
            [retained] = database.sql("SELECT pg_size_pretty(pg_current_wal_lsn() - restart_lsn) FROM pg_replication_slots")
            memory = mebibytes(process.pid, "VmHWM")
            print(f"  {name} {command}: {rate:,.0f} rows/s, {cpu:.1f} CPU s in all, {memory:.0f} MiB, {retained} of log retained")
        database.drop_slots()
    database.sql(forget_slot)


def retains_log(database: Database) -> bool:
    # A slot advances at a record of the running transactions, which a checkpoint writes.
    database.sql("CHECKPOINT")
    return database.sql("SELECT pg_current_wal_lsn() - restart_lsn > 1e6 FROM pg_replication_slots") == [True]


def peers(database: Database) -> None:
    database.sql("CREATE TABLE stream(id bigserial PRIMARY KEY, v text); CREATE PUBLICATION peer FOR TABLE stream")
    database.install("stream")
    receive = [program("pg_recvlogical"), "-d", database.url, "--slot=peer", "--start", "-F0", "--file=-"]
    followers = {
        "pg_recvlogical": ("pgoutput", [*receive, "-o", "proto_version=1", "-o", "publication_names=peer"]),
        **{f"{name} tail": (None, [path, "tail", database.url, "--table", "stream"]) for name, path in PROGRAMS.items()},
        **{f"{name} tail --slot": ("kvwatch", [path, "tail", database.url, "--slot=peer"]) for name, path in PROGRAMS.items()},
        "wal2json": ("wal2json", [*receive, "-o", "format-version=2"]),
        "pg-logical-replication": ("pgoutput", ["node", "-e", NPM_CLIENT, database.url]),
    }
    results: dict[str, list[tuple[float, float]]] = {name: [] for name in followers}
    for nth in range(ROUNDS):
        for name, (plugin, line) in followers.items():
            database.sql("TRUNCATE stream")
            if plugin == "kvwatch":
                install_slot(database, "stream")
            elif plugin:
                database.sql(f"SELECT pg_create_logical_replication_slot('peer', '{plugin}')")
            with started(*line) as process:
                rate, p50 = measure_peer(database, process)
            database.drop_slots()
            results[name].append((rate, p50))
            print(f"  round {nth + 1}: {name:<23}{rate:>9,.0f} rows/s, p50 {p50:.2f} ms")
    medians = {name: [median(column) for column in zip(*rounds, strict=True)] for name, rounds in results.items()}
    base_rate, base_p50 = medians["pg_recvlogical"]
    for name, (rate, p50) in medians.items():
        speed = f"{rate:>9,.0f} rows/s ({rate / base_rate:.2f}x)"
        print(f"  median:  {name:<23}{speed}, p50 {p50:.2f} ms ({p50 / base_p50:.2f}x)")


@contextmanager
def serving(command: str, url: str, table: str) -> Iterator[tuple[Process, str]]:
    """Yields `serve` and its URL, once it has all rows."""

    def is_ready() -> bool:
        try:
            with urllib.request.urlopen(f"{address}readyz", timeout=TIMEOUT):
                return True
        except urllib.error.HTTPError:
            return False

    with started(command, "serve", url, "--table", table, "--listen", "127.0.0.1:0") as process:
        assert process.stdout
        address = process.stdout.readline().decode().removeprefix("listening on ").strip()
        assert address, f"{process.args!r} has ended: run it to see why"
        wait(is_ready)
        yield process, address


def idle(database: Database) -> None:
    published = database.table(1000)
    database.sql(f"CREATE TABLE unpublished(LIKE {published} INCLUDING ALL); INSERT INTO unpublished TABLE {published}")
    database.sql("CREATE TABLE elsewhere()")
    with ExitStack() as stack:
        groups = {}
        for (mode, table), name in product([("slot", published), ("polling", "unpublished")], PROGRAMS):
            url = f"{database.url}?application_name={name}-{mode}"
            groups[f"{name}, {mode}: serve"] = [stack.enter_context(serving(PROGRAMS[name], url, table))[0].pid]
            time.sleep(1)
            sessions = database.sql(f"SELECT pid FROM pg_stat_activity WHERE application_name = '{name}-{mode}'")
            groups[f"{name}, {mode}: its sessions in the server"] = sessions
        database.wait_for_streams(len(PROGRAMS))
        # A poll reads the rows only after some commit on the server.
        for load, statement in [("no commits", "SELECT 1"), ("commits to another table", "INSERT INTO elsewhere SELECT")]:
            before = {name: sum(map(cpu_seconds, pids)) for name, pids in groups.items()}
            start = time.monotonic()
            while (seconds := time.monotonic() - start) < IDLE_SECONDS:
                database.sql(statement)
                time.sleep(0.5)
            for name, pids in groups.items():
                share = (sum(map(cpu_seconds, pids)) - before[name]) / seconds
                print(f"  1,000 rows, {load}, {name}: {share:.3%} of a core")


def update_all(database: Database, table: str, rows: int, address: str) -> None:
    """Updates every row, and waits until `serve` has the last one."""
    value = os.urandom(50).hex()
    with urllib.request.urlopen(f"{address}v1/watch?key={table}/{rows}&state=true", timeout=TIMEOUT) as stream:
        for first in range(1, rows + 1, ROWS_PER_COMMIT):
            last = first + ROWS_PER_COMMIT - 1
            database.sql(f"UPDATE {table} SET v = '{value}' WHERE id BETWEEN {first} AND {last}")
        assert any(value.encode() in line for line in stream), "the stream has ended"


def memory(database: Database) -> None:
    def at_rest(pid: int) -> str:
        time.sleep(2)
        return f"{mebibytes(pid, 'VmRSS'):.0f} MiB at rest, peak {mebibytes(pid, 'VmHWM'):.0f} MiB"

    per_row: dict[str, list[float]] = {name: [] for name in PROGRAMS}
    for rows in (ROWS // 10, ROWS):
        table = database.table(rows)
        times: dict[str, list[float]] = {name: [] for name in PROGRAMS}
        for nth, name in product(range(ROUNDS), PROGRAMS):
            start = time.perf_counter()
            with serving(PROGRAMS[name], database.url, table) as (process, _):
                times[name].append(time.perf_counter() - start)
                print(f"  round {nth + 1}: {name} loads {rows:,} rows in {times[name][-1]:.2f} s: {at_rest(process.pid)}")
            database.drop_slots()
        # The updates come last, because dead rows would slow a load down.
        for name, path in PROGRAMS.items():
            with serving(path, database.url, table) as (process, address):
                update_all(database, table, rows, address)
                print(f"  {name} after an update of all {rows:,} rows: {at_rest(process.pid)}")
            per_row[name].append(median(times[name]) / rows * 1e6)
    for name, (small, large) in per_row.items():
        print(f"  {name}'s median load per row: {small:.1f} µs and {large:.1f} µs ({large / small:.2f}x)")


def refusal(database: Database) -> None:
    table = database.table(ROWS)
    # A row counts as about 330 bytes.
    for share, limit in [("a tenth", ROWS * 33), ("nine tenths", ROWS * 300)]:
        line = ["serve", database.url, "--table", table, "--listen", "127.0.0.1:0", "--max-size", str(limit)]
        times: dict[str, list[float]] = {name: [] for name in PROGRAMS}
        for _, name in product(range(ROUNDS), PROGRAMS):
            start = time.perf_counter()
            done = subprocess.run([PROGRAMS[name], *line], capture_output=True, text=True, timeout=TIMEOUT, check=False)
            times[name].append(time.perf_counter() - start)
            assert done.returncode == 1 and table in done.stderr, done.stderr
        for name, seconds in times.items():
            spread = f"{median(seconds):.2f} s ({min(seconds):.2f} to {max(seconds):.2f})"
            print(f"  {ROWS:,} rows, a limit of about {share} of them: {name} refuses in {spread}")
    print(f"  {done.stderr.strip()}")


def beside_bulk(database: Database, process: Process) -> tuple[float, float]:
    """Returns the seconds that a change waits right after a bulk write to another table, and the spilled MiB."""

    def mark(name: str) -> bytes:
        database.sql(f"INSERT INTO quiet(v) VALUES ('<mark {name}>')")
        return f"<mark {name}>".encode()

    database.wait_for_streams(1)
    wait(lambda: mark("probe") and has_output(process, 0.1))
    read_until(process, mark("start"))
    database.sql(f"INSERT INTO unwatched SELECT id, repeat('x', 100) FROM generate_series(1, {ROWS}) id")
    start = time.perf_counter()
    read_until(process, mark("end"))
    delay = time.perf_counter() - start
    return delay, int(database.sql("SELECT sum(spill_bytes) FROM pg_stat_replication_slots")[0]) / 2**20


def bulk(database: Database) -> None:
    database.sql("CREATE TABLE quiet(id bigserial PRIMARY KEY, v text); CREATE PUBLICATION quiet FOR TABLE quiet")
    database.sql("CREATE TABLE unwatched(id int, v text)")
    database.install("quiet")
    receive = [program("pg_recvlogical"), "-d", database.url, "--slot=peer", "--start", "-F0", "--file=-"]
    followers = {
        "pg_recvlogical": [*receive, "-o", "proto_version=2", "-o", "streaming=on", "-o", "publication_names=quiet"],
        **{f"{name} tail": [path, "tail", database.url, "--table", "quiet"] for name, path in PROGRAMS.items()},
    }
    delays: dict[str, list[float]] = {name: [] for name in followers}
    for nth in range(ROUNDS):
        for name, line in followers.items():
            if name == "pg_recvlogical":
                database.sql("SELECT pg_create_logical_replication_slot('peer', 'pgoutput')")
            with started(*line) as process:
                delay, spilled = beside_bulk(database, process)
            database.drop_slots()
            database.sql("TRUNCATE quiet, unwatched; CHECKPOINT")
            delays[name].append(delay)
            print(f"  round {nth + 1}: {name:<16}{delay:.2f} s after {ROWS:,} rows, {spilled:.0f} MiB spilled")
    for name, times in delays.items():
        print(f"  median:  {name:<16}{median(times):.2f} s ({median(times) / median(delays['pg_recvlogical']):.2f}x)")


def measure_far(database: Database, line: list[str]) -> tuple[float, float]:
    """Returns the seconds until all rows are printed, and the longest delay of a change."""
    start = time.perf_counter()
    with started(*line) as process:
        assert process.stdout
        assert any(b'"ready"' in output for output in process.stdout), f"{line} has ended: run it to see why"
        ready = time.perf_counter() - start
        delays = []
        # Each change follows a poll at once, and so waits for a whole rest.
        for _ in range(5):
            [value] = database.sql("UPDATE far_0 SET v = gen_random_uuid() RETURNING v")
            start = time.perf_counter()
            read_until(process, value.encode())
            delays.append(time.perf_counter() - start)
    return ready, max(delays)


def far(database: Database) -> None:
    tables = [f"far_{nth}" for nth in range(50)]
    for table in tables:
        database.sql(f"CREATE TABLE {table}(id int PRIMARY KEY, v text); INSERT INTO {table} VALUES (1)")
    chosen = [f"--table={table}" for table in tables]
    link = Link(f"127.0.0.1:{database.connection.info.port}")
    link.delay = link.request_delay = 0.025
    with ExitStack() as stack:
        stack.callback(link.stop)
        line = [KVWATCH, "tail", f"postgres://postgres@{link.address}/postgres", "--state", *chosen]
        for mode in ("polling", "slot"):
            if mode == "slot":
                subprocess.run([KVWATCH, "install", database.url, *chosen], stdout=subprocess.DEVNULL, check=True)
            starts, delays = zip(*(measure_far(database, line) for _ in range(ROUNDS)), strict=True)
            print(f"  50 tables at 50 ms, {mode}: median start {median(starts):.2f} s, slowest change {max(delays):.2f} s")


if __name__ == "__main__":
    # The refusal comes before `memory` fills their table with dead rows.
    parts = {part.__name__: part for part in (peers, cost, polls, idle, refusal, memory, bulk, slot, load, far, schemas)}
    if not set(sys.argv[1:]) <= set(parts):
        sys.exit(__doc__)
    with Cluster("wal_level = logical", "autovacuum = off", "max_wal_size = 4GB") as cluster:
        database = Database(cluster.url())
        print(f"PostgreSQL {database.sql('SHOW server_version')[0]}, {os.cpu_count()} cores")
        for part in sys.argv[1:] or parts:
            print(f"{part} (load average {os.getloadavg()[0]:.1f})")
            parts[part](database)
            database.drop_slots()
