"""The database and the processes of the benchmarks."""

import os
import select
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg

KVWATCH = str(Path(os.environ.get("KVWATCH") or "target/release/kvwatch").resolve())
PROGRAMS = {"kvwatch": KVWATCH}
if baseline := os.environ.get("BASELINE"):
    PROGRAMS["baseline"] = str(Path(baseline).resolve())
TIMEOUT = 300

Process = subprocess.Popen[bytes]


class Database:
    """One session, because starting psql would take longer than a commit."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.connection = psycopg.connect(url, autocommit=True)

    def sql(self, statement: str) -> list[Any]:
        """Returns the first column."""
        cursor = self.connection.execute(statement.encode())
        return [row[0] for row in cursor] if cursor.description else []

    def table(self, rows: int) -> str:
        """Returns an installed table with this many rows."""
        name = f"rows_{rows}"
        if self.sql(f"SELECT to_regclass('{name}')") == [None]:
            self.sql(f"CREATE TABLE {name} AS SELECT id, repeat('x', 100) v FROM generate_series(1, {rows}) id")
            self.sql(f"ALTER TABLE {name} ADD PRIMARY KEY (id)")
            self.sql(f"VACUUM ANALYZE {name}")
            self.install(name)
        return name

    def install(self, table: str) -> None:
        subprocess.run([KVWATCH, "install", self.url, "--table", table], stdout=subprocess.DEVNULL, check=True)

    def wait_for_streams(self, count: int) -> None:
        wait(lambda: self.sql("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'") == [count])

    def drop_slots(self) -> None:
        wait(lambda: not self.sql("SELECT 1 FROM pg_replication_slots WHERE active OR temporary"))
        self.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")


def wait(is_met: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not is_met():
        assert time.monotonic() < deadline, "a follower does not make progress"
        time.sleep(0.01)


@contextmanager
def started(*line: str) -> Iterator[Process]:
    with subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, bufsize=0) as process:
        try:
            yield process
        finally:
            process.kill()


def has_output(process: Process, seconds: float) -> bool:
    assert process.stdout
    return bool(select.select([process.stdout], [], [], seconds)[0])


def read_until(process: Process, text: bytes, *, may_reset: bool = False) -> None:
    assert process.stdout
    seen = b""
    while text not in seen:
        assert has_output(process, TIMEOUT), f"{process.args!r} is silent"
        chunk = process.stdout.read(1 << 16)
        assert chunk, f"{process.args!r} has ended: run it to see why"
        seen = seen[-64:] + chunk
        assert may_reset or b'"reset"' not in seen, "kvwatch has skipped rows, so its time would not be comparable"
