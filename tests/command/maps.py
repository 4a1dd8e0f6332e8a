"""Real LiveMaps in one Node process."""

import json
import select
import shutil
import subprocess
import unittest
from pathlib import Path
from typing import Any, Self

from processes import LIMIT, eventually

HERE = Path(__file__).resolve().parent
MODULE = HERE.parents[1] / "http/js/kvwatch.js"


class MapError(Exception):
    """An error that the module has thrown."""


class Maps:
    """Runs within a `with` block. Eager maps retry without their usual delay."""

    def __init__(self, are_eager: bool = True, module: Path = MODULE) -> None:
        if not shutil.which("node"):
            raise unittest.SkipTest("needs Node 20 or newer")  # In CI, `make js` fails without it.
        line = ["node", str(HERE / "maps.mjs"), module.as_uri(), *(["--eager"] if are_eager else [])]
        self.process = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.communicate()

    def call(self, tab: int | None, method: str, *parameters: object) -> Any:
        assert self.process.stdin and self.process.stdout
        print(json.dumps([tab, method, *parameters]), file=self.process.stdin, flush=True)
        assert select.select([self.process.stdout], [], [], 2 * LIMIT)[0], f"the module hangs in `{method}`"
        response = json.loads(self.process.stdout.readline())
        if "error" in response:
            raise MapError(response["error"])
        return response.get("result")

    def open(self, url: str, token: str | None, **options: object) -> "Tab":
        """Returns once the map has its first state. With `records=True`, the tab keeps its `history` and its `journal`."""
        return Tab(self, self.call(None, "open", {"url": url, "token": token, **options}))

    def start(self, url: str, token: str) -> "Tab":
        """Like `open`, but returns at once."""
        return Tab(self, self.call(None, "start", {"url": url, "token": token}))

    def changed_at(self) -> float:
        """The Unix time of the last change of any map."""
        return self.call(None, "changedAt") / 1000

    def traffic(self) -> int:
        """The bytes of all connections so far, in both directions."""
        return self.call(None, "traffic")


def tag_of(row: str | None) -> str | None:
    return row and json.loads(row)["tag"]


class Tab:
    """One map. Its rows have a column `tag`."""

    def __init__(self, maps: Maps, number: int) -> None:
        self.maps, self.number = maps, number

    def call(self, method: str, *parameters: object) -> Any:
        """Calls a method of `Tab` in maps.mjs."""
        return self.maps.call(self.number, method, *parameters)

    def move(self, url: str) -> None:
        """Breaks the connection. Later requests reach this server."""
        self.call("move", url)

    def sync(self, key: str = "") -> str | None:
        """Returns the tag that a row has when `sync()` resolves."""
        return tag_of(self.call("sync", key))

    def report(self) -> dict[str, Any]:
        return self.call("report")

    def wait_for(self, key: str, tag: str | None) -> None:
        eventually(lambda: tag_of(self.call("get", key)) == tag, self.report)
