"""The combinations of a source, a consumer and a size. Together they cover each value."""

import os
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from builds import Build
from command import Command
from consumers import Consumer, Incremental, Run, Serve, Tail
from day import Backfill, Day, Refill
from figures import Measurements
from sources import Postgres, Source, Sqlite

SMALL = 20_000
LARGE = 200_000


@dataclass(frozen=True)
class Part:
    name: str
    source: Callable[[ExitStack, Command, int], Source]
    consumer: Callable[[ExitStack, Source], Consumer]
    rows: int
    day: type[Day] = Day

    def is_supported_by(self, build: Build) -> bool:
        return self.consumer is not Incremental or build.has_flag("run", "--incremental")

    def measure(self, build: Build, log: Path, steps: list[str]) -> Measurements:
        """Takes a build through these steps, or through all if there are none, on a new database."""
        with ExitStack() as stack:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvwatch-day-")))
            command = Command(build.path, directory, log)
            source = self.source(stack, command, self.rows)
            stack.enter_context(closing(command))
            # Otherwise the command's first sync would write the whole new database.
            os.sync()
            day = self.day(self.consumer(stack, source), self.rows)
            return {step: day.measure(step) for step in steps or day.steps()}


PARTS = [
    Part("sqlite-readonly-journal-tail", partial(Sqlite, journal="delete", is_installed=False), Tail, LARGE),
    Part("sqlite-readonly-wal-run", partial(Sqlite, journal="wal", is_installed=False), Run, SMALL),
    Part("sqlite-triggers-journal-incremental", partial(Sqlite, journal="delete", is_installed=True), Incremental, SMALL),
    Part("sqlite-triggers-wal-serve", partial(Sqlite, journal="wal", is_installed=True), Serve, LARGE),
    Part("postgres-polling-tail", partial(Postgres, is_installed=False), Tail, SMALL),
    Part("postgres-slot-serve", partial(Postgres, partitions=365, is_installed=True), Serve, LARGE),
    Part("postgres-slot-backfill", partial(Postgres, is_installed=True), Tail, 40_000, Backfill),
    Part("postgres-slot-refill", partial(Postgres, is_installed=True), Tail, 150_000, Refill),
]
