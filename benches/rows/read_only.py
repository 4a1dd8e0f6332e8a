"""`make bench-read-only`: the cost of `kvwatch tail` on a SQLite file without triggers, with a rollback journal.

Several programs run in turns. Each figure is the median of the rounds. It needs Linux's /proc.
"""

import argparse
import json
import sqlite3
import statistics
import subprocess
import time

from memory import create_todos, database
from usage import cpu_seconds, proc_field

# The reads that follow a change have ended after this time.
REST_SECONDS = 10
IDLE_SECONDS = 20


def longest_wait(connection: sqlite3.Connection) -> float:
    """Keeps taking the lock of a commit for a while. Returns the longest time for which a reader refused it."""
    longest = 0.0
    free = time.monotonic()
    end = free + REST_SECONDS
    while free < end:
        try:
            connection.executescript("PRAGMA busy_timeout = 0; BEGIN EXCLUSIVE; ROLLBACK")
            free = time.monotonic()
        except sqlite3.OperationalError:
            longest = max(longest, time.monotonic() - free)
        time.sleep(0.002)
    return longest


def measure(program: str, rows: int, width: int) -> dict[str, float]:
    with database("sqlite") as db:
        db.run("PRAGMA journal_mode = DELETE")
        create_todos(db, rows, "." * width)
        with subprocess.Popen([program, "tail", db.source, "--table=todos"], stdout=subprocess.PIPE) as tail:
            try:
                time.sleep(REST_SECONDS)
                before = cpu_seconds(tail.pid)
                time.sleep(IDLE_SECONDS)
                idle = cpu_seconds(tail.pid) - before
                db.update("changed", ["id = 0"])
                wait = longest_wait(sqlite3.connect(db.source))
                assert tail.stdout and b"changed" in tail.stdout.readline()
                return {
                    "idle % of a core": round(100 * idle / IDLE_SECONDS, 1),
                    "CPU seconds after one changed row": round(cpu_seconds(tail.pid) - before - idle, 2),
                    "longest wait of a commit, ms": round(1000 * wait),
                    "peak MiB": proc_field(tail.pid, "status", "VmHWM") // 1024,
                }
            finally:
                tail.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description="Prints the cost of the read-only mode as JSON lines.")
    parser.add_argument("programs", nargs="+")
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--width", type=int, default=20, help="the length of each row's text")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    rounds = [[measure(program, args.rows, args.width) for program in args.programs] for _ in range(args.rounds)]
    for program, runs in zip(args.programs, zip(*rounds, strict=True), strict=True):
        medians = {name: statistics.median(run[name] for run in runs) for name in runs[0]}
        print(json.dumps({"program": program, "rows": args.rows} | medians))


if __name__ == "__main__":
    main()
