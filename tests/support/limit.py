#!/usr/bin/env python3
"""Runs a test binary for Cargo. A test that exceeds its time limit fails by its name, and so does the binary.

    cargo test --config 'target."cfg(all())".runner = "tests/support/limit.py"'

The test harness names a test on its own thread once it has run for 60 seconds, and with one test thread before it
runs. From then on this script counts. A binary without a harness (a doctest) is limited as a whole; rustdoc names it.
KVWATCH_TEST_LIMIT changes the limit, in seconds.

A second counts in full only while every thread that could run has a processor. Tests get more time on a busy machine,
but one that hangs while the others are done has no more than its limit.

KVWATCH_TESTED lists the binaries that an earlier step has run.
"""

# macOS comes with Python 3.9.
from __future__ import annotations

import contextlib
import os
import re
import resource
import select
import signal
import subprocess
import sys
import time

LIMIT = int(os.environ.get("KVWATCH_TEST_LIMIT") or 120)
NAMED_AFTER = 60
# The most that every version of macOS allows.
OPEN_FILES = 10_240


def processor_share() -> float:
    """Returns the part of a processor that one more thread would get."""
    try:
        with open("/proc/loadavg") as load:
            runnable = float(load.read().split()[3].partition("/")[0])
    except OSError:
        # An average over a minute, which follows the load more slowly.
        runnable = 0
        with contextlib.suppress(OSError):
            runnable = os.getloadavg()[0]
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return min(1, cores / (runnable + 1))


class Deadlines:
    """The tests that the harness has named, on a clock that slows down under load."""

    def __init__(self, binary: str) -> None:
        self.binary = binary
        self.clock = 0.0
        self.advanced = time.monotonic()
        self.due: dict[str, float] = {binary: LIMIT}
        self.unfinished_line = ""

    def note_output(self, text: str) -> None:
        *lines, self.unfinished_line = (self.unfinished_line + text).split("\n")
        for line in lines:
            if re.match(r"running .* test", line):
                self.due.pop(self.binary, None)
            elif slow := re.fullmatch(r"test (.*) has been running for over .* seconds", line):
                self.due[slow[1]] = self.clock + LIMIT - NAMED_AFTER
            elif ended := re.match(r"test (.*?) \.\.\. ", line):
                self.due.pop(ended[1], None)
        if started := re.fullmatch(r"test (.*) \.\.\. ", self.unfinished_line):
            self.due.setdefault(started[1], self.clock + LIMIT)

    def overdue(self) -> str | None:
        now = time.monotonic()
        if now - self.advanced >= 1:
            self.clock += (now - self.advanced) * processor_share()
            self.advanced = now
        return next((name for name, due in self.due.items() if due <= self.clock), None)


def kill_with_children(process: subprocess.Popen[bytes]) -> None:
    # Without pgrep, only the test binary ends.
    with contextlib.suppress(FileNotFoundError):
        children = subprocess.run(["pgrep", "-P", str(process.pid)], capture_output=True, check=False)
        for child in children.stdout.split():
            with contextlib.suppress(OSError):
                os.kill(int(child), signal.SIGKILL)
    process.kill()


def raise_open_file_limit() -> None:
    """macOS starts with 256, which is too few for the tests that run at once on eight cores."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else min(hard, OPEN_FILES)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def main() -> int:
    binary = os.path.basename(sys.argv[1])
    if binary.rpartition("-")[0] in os.environ.get("KVWATCH_TESTED", "").split():
        print("already run by `make test`")
        return 0
    raise_open_file_limit()
    deadlines = Deadlines(binary)
    process = subprocess.Popen(sys.argv[1:], stdout=subprocess.PIPE, bufsize=0)
    assert process.stdout
    while True:
        if select.select([process.stdout], [], [], 1)[0]:
            output = process.stdout.read(1 << 16)
            if not output:
                break
            sys.stdout.buffer.write(output)
            sys.stdout.buffer.flush()
            deadlines.note_output(output.decode(errors="replace"))
        if name := deadlines.overdue():
            print(f"\ntest {name} ... FAILED: it did not end within {LIMIT} seconds", flush=True)
            kill_with_children(process)
            return 124
    status = process.wait()
    # A shell reports a signal in the same way.
    return status if status >= 0 else 128 - status


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
