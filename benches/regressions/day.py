"""One day of an application: its steps, and their measurement."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from application import (
    FIRST_TASK,
    LARGE_PROJECT,
    PROJECTS,
    SECOND_TASK,
    TEAMS,
    fill_tasks,
)
from command import StepError
from consumers import Consumer, Serve
from figures import (
    CPU,
    DATABASE_CPU,
    DELAY,
    FAILED,
    MEMORY,
    READ,
    SENT,
    WAIT,
    Figure,
    Measurement,
)
from sources import Postgres, Sqlite

# Longer than the period of the command's slowest check.
IDLE_SECONDS = 12
# For this long, the read-only mode may read a file again in case it has missed a commit. That is no idle work.
REREAD_SECONDS = 10
LATE_SECONDS = 6
SLOW_BYTES_PER_SECOND = 2e6
# A process, or a consumer's input, counts as quiet after this time.
QUIET_SECONDS = 0.2


class Day:
    def __init__(self, consumer: Consumer, rows: int) -> None:
        self.consumer = consumer
        self.rows = rows
        self.source = consumer.source
        self.command = consumer.command
        self.application = consumer.source.application
        self.delay = 0.0

    def steps(self) -> dict[str, Callable[[], None]]:
        steps = {"start": self.start, "idle": self.idle, "one row": self.one_row}
        if isinstance(self.consumer, Serve):
            steps |= {"membership": self.membership, "new parent": self.new_parent, "moved parent": self.moved_parent}
        steps |= {"restart": self.restart, "migration": self.migration, "outage": self.outage}
        steps |= {"many commits": self.many_commits, "bulk update": self.bulk_update}
        # A poll takes so many round trips that it would end near the deadline.
        if isinstance(self.source, Postgres) and self.source.is_installed:
            steps["late link"] = self.late_link
        return steps

    def start(self) -> None:
        with self.delivered():
            self.consumer.start()
        if isinstance(self.source, Sqlite) and not self.source.is_installed:
            time.sleep(REREAD_SECONDS)

    def idle(self) -> None:
        time.sleep(IDLE_SECONDS)
        self.wait_for_consumer()

    def one_row(self) -> None:
        # One change alone would mostly measure the time to the next poll.
        for _ in range(3):
            with self.delivered():
                self.update(FIRST_TASK)

    def membership(self) -> None:
        with self.delivered():
            self.application.commit("UPDATE members SET team = 5 WHERE id = 1")

    def new_parent(self) -> None:
        with self.delivered():
            self.application.commit(f"INSERT INTO projects VALUES({PROJECTS}, 0)")

    def moved_parent(self) -> None:
        # The small project moves from one map to another, which shows that the large one has moved too.
        with self.delivered():
            self.application.commit(f"UPDATE projects SET team = team + 1 WHERE id IN ({LARGE_PROJECT}, {TEAMS + 3})")

    def restart(self) -> None:
        with self.delivered():
            self.command.stop()
            self.update(FIRST_TASK)
            self.consumer.start()

    def migration(self) -> None:
        with self.delivered():
            self.source.migrate("ALTER TABLE tasks ADD COLUMN done integer DEFAULT 0")

    def outage(self) -> None:
        self.source.interrupt(f"DELETE FROM tasks WHERE {SECOND_TASK}")
        with self.delivered():
            self.update(FIRST_TASK)

    def many_commits(self) -> None:
        with self.delivered():
            for first in range(0, self.rows, 500):
                self.update(f"id >= {first} AND id < {first + 500}")

    def bulk_update(self) -> None:
        with self.delivered():
            self.update("true")

    def late_link(self) -> None:
        assert isinstance(self.source, Postgres)
        self.source.link.delay = LATE_SECONDS
        with self.delivered():
            self.application.commit("DELETE FROM members WHERE id = 0")

    def update(self, tasks: str) -> None:
        self.application.commit(f"UPDATE tasks SET version = version + 1 WHERE {tasks}")

    @contextmanager
    def delivered(self) -> Iterator[None]:
        """Times a change, from its beginning to the arrival of the data that makes the consumer equal SQL."""
        start = time.time()
        before = self.consumer.changed_at()
        yield
        self.delay += self.wait_for_consumer(compared=before) - start

    def wait_for_consumer(self, compared: float = -1) -> float:
        """Returns the time of the last data. The copy is known to differ if its last data is from `compared`."""

        def is_equal() -> bool:
            nonlocal compared
            self.command.check_follower()
            changed = self.consumer.changed_at()
            # A comparison takes a core from the command and holds up the probe, so it waits for a pause in the data.
            if changed == compared or time.time() < changed + QUIET_SECONDS:
                return False
            compared = changed
            with self.application.turn:
                return self.consumer.equals_sql() and self.consumer.changed_at() == changed

        self.command.wait_until(is_equal, "the consumer differs from SQL")
        return compared

    def wait_for_quiet(self) -> None:
        """Lets the work that follows a delivery count for its own step."""
        for _ in range(10):
            before = self.command.cpu_seconds()
            time.sleep(QUIET_SECONDS)
            if self.command.cpu_seconds() - before < QUIET_SECONDS / 10:
                return

    def counters(self) -> dict[Figure, float]:
        return {
            CPU: self.command.cpu_seconds(),
            READ: (self.command.bytes_read() + self.source.bytes_sent()) / 1e6,
            SENT: self.consumer.bytes_received() / 1e6,
            DATABASE_CPU: self.source.cpu_seconds(),
        }

    def measure(self, step: str) -> Measurement:
        self.command.begin_step(step)
        self.delay = 0.0
        before = self.counters()
        failure = ""
        with self.application.probing():
            try:
                self.steps()[step]()
                self.wait_for_quiet()
            except StepError as error:
                # If neither build started, every step would tie.
                if step == "start":
                    raise
                failure = str(error)
                print(f"  {self.command.log.stem}, {step}: {failure}", file=sys.stderr)
        figures = {figure: value - before[figure] for figure, value in self.counters().items()}
        figures[DELAY] = self.delay
        figures[MEMORY] = self.command.peak_bytes() / 1e6
        figures[WAIT] = self.application.longest_wait
        figures[FAILED] = self.application.failed_commits
        return Measurement(figures, failure)


class Backfill(Day):
    """A new column, and then updates that outrun a slow link."""

    def steps(self) -> dict[str, Callable[[], None]]:
        return {"start": self.start, "backfill": self.backfill}

    def backfill(self) -> None:
        assert isinstance(self.source, Postgres)
        link = self.source.link
        link.rate = SLOW_BYTES_PER_SECOND
        with self.delivered():
            # Otherwise, chance would decide how many of the updates precede the command's read.
            link.flowing.clear()
            self.source.migrate("ALTER TABLE tasks ADD COLUMN done integer")
            for first in [*range(0, self.rows, 2000)] * 6:
                self.update(f"id >= {first} AND id < {first + 2000}")
            self.application.commit(f"INSERT INTO projects VALUES({PROJECTS}, 0)")
            link.flowing.set()


class Refill(Day):
    """An import that replaces a table in one transaction. No earlier step has raised the command's memory."""

    def steps(self) -> dict[str, Callable[[], None]]:
        return {"start": self.start, "refill": self.refill}

    def refill(self) -> None:
        with self.delivered():
            self.application.commit("TRUNCATE tasks", fill_tasks(self.rows + 1))
