"""One command of an example, in its own process group."""

import contextlib
import os
import re
import signal
import subprocess
import tempfile
from pathlib import Path

from processes import LIMIT, eventually

from manual.output import Match, compare

# Each command inherits the variables and the directory that the last one has left.
PRELUDE = """
set -ae -o pipefail
. "$HOME/.variables"
cd "$PWD"
eventually() { until eval "$1"; do sleep 0.05; done; }
"""
SAVE = '\nexport -p > "$HOME/.saved"; mv "$HOME/.saved" "$HOME/.variables"'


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
        streams = [f"[{file.name}]\n{text[-3000:]}" for file, text in zip(self.files, self.outputs(), strict=True) if text]
        return f"$ {self.command}\n{''.join(streams)}"

    def outputs(self) -> list[str]:
        return [file.read_text(errors="replace") for file in self.files]

    def expect_status(self, expected: int) -> None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(LIMIT)
        assert self.process.returncode == expected, f"status {self.process.returncode} instead of {expected}:\n{self}"

    def await_lines(self, shown: list[str]) -> None:
        """Waits until a live command has printed these lines. Fails as soon as it prints another."""

        def match() -> Match:
            # The command may be in the middle of a line.
            return compare(shown, *(output[: output.rfind("\n") + 1] for output in self.outputs()))

        eventually(lambda: self.process.poll() is not None or match() != Match.PARTIAL, lambda: self._explain(shown))
        assert match() != Match.NONE, self._explain(shown)

    def expect_lines(self, shown: list[str]) -> None:
        """Compares the whole output of a command that has ended."""
        assert compare(shown, *self.outputs()) == Match.WHOLE, self._explain(shown)

    def expect_pattern(self, pattern: str) -> None:
        def is_printed() -> bool:
            return re.search(pattern, "".join(self.outputs())) is not None

        eventually(lambda: self.process.poll() is not None or is_printed(), lambda: self._explain([pattern]))
        assert is_printed(), self._explain([pattern])

    def _explain(self, expected: list[str]) -> str:
        return "\n".join(["expected:", *(expected or ["(no output)"]), "from:", str(self)])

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
