"""A database with the table `events` and the slot `mail`."""

import json
import pathlib
import re
import shlex
import subprocess
from collections.abc import Collection
from typing import Any

import psycopg
from cluster import Cluster
from processes import KVWATCH, LIMIT, CommandTest, Process, eventually

LIMITED = "max_slot_wal_keep_size = '10GB'"
# Text that PostgreSQL cannot compress, and therefore stores apart.
LARGE = "(SELECT string_agg(md5(i::text), '') FROM generate_series(1, 500) i)"
HELD = 'cat; until [ -e "$0/go" ]; do sleep 0.05; done'


def summary(lines: list[dict[str, Any]]) -> list[str]:
    return [f"{line['type']} {line.get('key') or line.get('table', '')}".strip() for line in lines]


def printed_question(said: str) -> str:
    """Returns the value of the `--earlier` that a stopped consumer has printed."""
    printed = re.search("`--earlier (.*?)`", said)
    assert printed, said
    [value] = shlex.split(printed[1])
    return value


def peak_mebibytes(process: Process) -> int:
    [kibibytes] = re.findall(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{process.process.pid}/status").read_text())
    return int(kibibytes) >> 10


class SlotTest(CommandTest):
    settings = (LIMITED,)
    programs: str | None = None

    def setUp(self) -> None:
        super().setUp()
        self.cluster = self.enterContext(Cluster("wal_level = logical", *self.settings, programs=self.programs))
        self.url = self.cluster.url()
        self.execute("CREATE TABLE events(id integer PRIMARY KEY, body text)")

    def execute(self, statements: str) -> Any:
        """Runs statements in one transaction, and returns the first value of their result."""
        with psycopg.connect(self.url, autocommit=True) as connection:
            cursor = connection.execute(statements)
            return cursor.description and (cursor.fetchone() or [None])[0]

    def configure(self, setting: str, value: str) -> None:
        self.execute(f"ALTER SYSTEM SET {setting} = '{value}'")
        self.execute("SELECT pg_reload_conf()")
        eventually(lambda: self.execute(f"SHOW {setting}") == value)

    def install(self, *tables: str, status: int = 0) -> str:
        return self.kvwatch("install", self.url, "--slot=mail", *(f"--table={table}" for table in tables or ["events"]), status=status)

    def order_load(self, *tables: str, status: int = 0) -> str:
        return self.kvwatch("install", self.url, "--slot=mail", "--state", *(f"--table={table}" for table in tables), status=status)

    def load(self, *tables: str, status: int = 0) -> str:
        return self.kvwatch("install", self.url, "--slot=mail", *(f"--load={table}" for table in tables), status=status)

    def record(self) -> Any:
        return json.loads(self.execute("SELECT obj_description(oid, 'pg_publication') FROM pg_publication"))

    def drain(self, *flags: str, url: str | None = None, status: int | None = 0) -> list[dict[str, Any]]:
        """Consumes the backlog, and returns its lines. `None` accepts any status."""
        line = [KVWATCH, "tail", url or self.url, "--slot=mail", "--once", *flags]
        done = subprocess.run(line, capture_output=True, text=True, timeout=LIMIT, check=False)
        self.assertIn(status, [done.returncode, None], done.stderr)
        self.messages, self.exit_status = done.stderr, done.returncode
        return [json.loads(line) for line in done.stdout.splitlines()[1:]]

    def question(self, *flags: str, url: str | None = None) -> str:
        """Expects a stop before any line, and returns the names that it asks about."""
        self.assertEqual(self.drain(*flags, url=url, status=1), [])
        names, self.stamp = printed_question(self.messages).rsplit("@", 1)
        return names

    def earlier(self, names: str) -> str:
        """Returns the flag that answers the last question with these marked names."""
        return f"--earlier={names}@{self.stamp}"

    def answer(self, *flags: str, hidden: Collection[str] = (), url: str | None = None) -> list[dict[str, Any]]:
        """Expects at least one stop. Answers each by showing all but the `hidden` names, and returns the lines of the backlog."""
        lines = self.drain(*flags, url=url, status=1)
        while self.exit_status != 0:
            flag = "--earlier=" + re.sub(r"\?(\w+)", lambda item: "-" * (item[1] in hidden) + item[1], printed_question(self.messages))
            self.assertNotIn(flag, flags, self.messages)
            flags = (*flags, flag)
            lines += self.drain(*flags, url=url, status=None)
        return lines

    def refusal(self, *flags: str, url: str | None = None) -> str:
        return self.kvwatch("tail", url or self.url, "--slot=mail", "--once", *flags, status=1)

    def consume(self, script: str, *flags: str) -> Process:
        """Starts `run` with a script, whose `$0` is the test's directory."""
        return self.start(KVWATCH, "run", self.url, "--slot=mail", *flags, "--", "sh", "-c", script, self.directory)

    def slot(self, column: str) -> Any:
        return self.execute(f"SELECT {column} FROM pg_replication_slots WHERE slot_name = 'mail'")
