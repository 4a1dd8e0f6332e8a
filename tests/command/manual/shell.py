"""One command of an example, in its own process group."""

import contextlib
import os
import re
import signal
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

from processes import LIMIT, eventually

# Each command inherits the variables and the directory that the last one has left.
PRELUDE = """
set -ae -o pipefail
. "$HOME/.variables"
cd "$PWD"
eventually() { until eval "$1"; do sleep 0.05; done; }
"""
SAVE = '\nexport -p > "$HOME/.saved"; mv "$HOME/.saved" "$HOME/.variables"'


def shows(expected: list[str], *outputs: str) -> bool:
    """Whether the outputs have the expected lines, each output in that order. `...` matches any text."""
    streams = [output.splitlines() for output in outputs]
    for line in map(str.strip, expected):
        if line in ("", "..."):
            continue
        pattern = re.compile(".*".join(map(re.escape, line.split("..."))))
        for stream in streams:
            if matches := [index for index, actual in enumerate(stream) if pattern.fullmatch(actual.strip())]:
                del stream[: matches[0] + 1]
                break
        else:
            return False
    return True


class Job:
    def __init__(self, command: str, env: dict[str, str], is_live: bool) -> None:
        self.command = command
        self.is_live = is_live
        directory = Path(tempfile.mkdtemp(prefix=".job", dir=env["HOME"]))
        self.files = [directory / "stdout", directory / "stderr"]
        with self.files[0].open("w") as stdout, self.files[1].open("w") as stderr:
            self.process = subprocess.Popen(
                ["bash", "-c", PRELUDE + command + ("" if is_live else f"\n(exit $?){SAVE}")],
                cwd=env["HOME"], env=env, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, start_new_session=True,
            )

    def __str__(self) -> str:
        return f"$ {self.command}\n{''.join(self.outputs())[-3000:]}"

    def outputs(self) -> list[str]:
        return [file.read_text(errors="replace") for file in self.files]

    def expect_status(self, expected: int) -> None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(LIMIT)
        assert self.process.returncode == expected, f"status {self.process.returncode} instead of {expected}:\n{self}"

    def expect_lines(self, lines: list[str]) -> None:
        self._wait_for(lambda: shows(lines, *self.outputs()), "\n".join(lines))

    def expect_pattern(self, pattern: str) -> None:
        self._wait_for(lambda: re.search(pattern, "".join(self.outputs())), pattern)

    def _wait_for(self, condition: Callable[[], object], expected: str) -> None:
        def explain() -> str:
            return f"expected:\n{expected}\nfrom:\n{self}"

        eventually(lambda: self.process.poll() is not None or condition(), explain)
        assert condition(), explain()

    def _is_running(self) -> bool:
        # Zombies do not count, because the first process of a container may never reap them.
        for file in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError, ValueError):
                state, _, group = (file / "stat").read_text().rpartition(")")[2].split()[:3]
                if int(group) == self.process.pid and (state != "Z" or len(os.listdir(file / "task")) > 1):
                    return True
        return False

    def _signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)

    def stop(self) -> None:
        """Ends the whole group, and waits until its ports and locks are free."""
        if self.process.returncode is not None:
            return
        self._signal(signal.SIGTERM)
        try:
            eventually(lambda: not self._is_running(), self.__str__)
        finally:
            self._signal(signal.SIGKILL)
            self.process.wait()
