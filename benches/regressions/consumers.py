"""The consumers of a day. Each keeps a copy of the rows, which SQL judges."""

import json
import urllib.request
from abc import ABC, abstractmethod
from collections.abc import Collection
from contextlib import ExitStack

from application import TABLES, USERS, Row
from maps import Maps, Tab
from processes import free_port
from sources import Source
from teams import SECRET, token

# The larger size is above the default limit of polling.
MAX_SIZE = "--max-size=1GiB"


def row_of(key: str, columns: dict[str, object]) -> Row:
    return (key.partition("/")[0], *columns.values())


def are_equal(copy: Collection[Row], rows: set[Row]) -> bool:
    return len(copy) == len(rows) and set(copy) == rows


class Consumer(ABC):
    def __init__(self, stack: ExitStack, source: Source) -> None:
        self.stack = stack
        self.source = source
        self.command = source.command

    @abstractmethod
    def start(self) -> None:
        """Starts the command. The copy outlasts a restart."""

    @abstractmethod
    def changed_at(self) -> float:
        """Returns the Unix time at which the last data arrived."""

    @abstractmethod
    def equals_sql(self) -> bool: ...

    @abstractmethod
    def bytes_received(self) -> int: ...


class Tail(Consumer):
    """The lines go to a file, so that a slow reader delays nothing."""

    def __init__(self, stack: ExitStack, source: Source) -> None:
        super().__init__(stack, source)
        self.arguments = [source.name, "--state", MAX_SIZE, *(f"--table={table}" for table in TABLES)]
        self.file = stack.enter_context(self.command.output.open("rb"))
        self.unfinished = b""
        self.rows: dict[str, Row] = {}

    def start(self) -> None:
        self.command.follow("tail", *self.arguments)

    def changed_at(self) -> float:
        return self.command.output.stat().st_mtime

    def equals_sql(self) -> bool:
        *lines, self.unfinished = (self.unfinished + self.file.read()).split(b"\n")
        for line in map(json.loads, lines):
            if line["type"] == "reset":
                self.rows.clear()
            elif line["type"] == "delete":
                self.rows.pop(line["key"], None)
            elif line["type"] in ("state", "put"):
                self.rows[line["key"]] = row_of(line["key"], line["row"])
        return are_equal(self.rows.values(), self.source.application.rows())

    def bytes_received(self) -> int:
        return self.command.output.stat().st_size


class Run(Tail):
    def start(self) -> None:
        self.command.follow("run", *self.arguments, "--position=position", "--", "cat")


class Incremental(Run):
    def __init__(self, stack: ExitStack, source: Source) -> None:
        super().__init__(stack, source)
        self.arguments.append("--incremental")


class Serve(Consumer):
    """One `LiveMap` per user, from the module that the server offers."""

    def __init__(self, stack: ExitStack, source: Source) -> None:
        super().__init__(stack, source)
        (self.command.directory / "secret").write_text(SECRET)
        self.port = free_port()
        self.maps: Maps | None = None
        self.tabs: list[Tab] = []

    def start(self) -> None:
        rules = ["members.user_id=token.sub", "projects.team=members.team", "tasks.project=projects.id"]
        access = ["--jwt-key-file=secret", "--jwt-audience=kvwatch", *(f"--grant={rule}" for rule in rules)]
        self.command.follow("serve", self.source.name, MAX_SIZE, f"--listen={self.port}", *access)
        if not self.maps:
            self.command.wait_until(self._is_listening, "the server does not listen")
            url = f"http://127.0.0.1:{self.port}"
            module = self.command.directory / "module.mjs"
            with urllib.request.urlopen(f"{url}/v1/kvwatch.js", timeout=10) as response:
                module.write_bytes(response.read())
            self.maps = self.stack.enter_context(Maps(are_eager=False, module=module))
            self.tabs = [self.maps.start(url, token(sub=str(user))) for user in range(USERS)]

    def _is_listening(self) -> bool:
        self.command.check_follower()
        return "listening on" in self.command.output.read_text()

    def changed_at(self) -> float:
        return self.maps.changed_at() if self.maps else 0

    def equals_sql(self) -> bool:
        for user, tab in enumerate(self.tabs):
            copy = [row_of(key, json.loads(text)) for key, text in tab.call("rows").items()]
            if not are_equal(copy, self.source.application.rows(user)):
                return False
        return bool(self.tabs)

    def bytes_received(self) -> int:
        return self.maps.traffic() if self.maps else 0
