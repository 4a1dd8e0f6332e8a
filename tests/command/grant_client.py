"""A client that checks each event against the oracle of a random history.

A step is the number of a transaction. The row `clock/1` has it, and so dates each event of a client that asks for that row.
The events of other clients must fit some step, and the steps must not go back. A client with windows always asks for the clock.
"""

import dataclasses
import itertools
import json
import time
from random import Random
from typing import Any

from grant_rules import VISITOR, Row
from processes import LIMIT
from teams import Stream, token
from window_oracle import Rank, Window, check_new_rows, in_windows, prefix_of

CLOCK = "clock/1"


class User:
    """Holds one token at a time. The operator's claims are None, and a visitor's are `VISITOR`."""

    def __init__(self, claims: Row | None) -> None:
        # Each token, after a step that the server had published before it saw that token.
        self.tokens = [(0, claims)]
        # A restart or another token may reset the clients that are not beyond this step.
        self.disturbed = 0

    def claims(self, step: float = float("inf")) -> Row | None:
        return next(claims for since, claims in reversed(self.tokens) if since <= step)

    def token(self) -> str | None:
        claims = self.claims()
        if claims is None:
            return "operator"
        return None if claims is VISITOR else token(**claims)


@dataclasses.dataclass
class Request:
    """Without selectors, it asks for everything. `rows` is a name with the values of its first key columns."""

    prev: bool = True
    keys: list[str] = dataclasses.field(default_factory=list)
    prefixes: list[str] = dataclasses.field(default_factory=list)
    bounds: list[str] = dataclasses.field(default_factory=list)
    rows: tuple[str, Row] | None = None
    windows: list[Window] = dataclasses.field(default_factory=list)

    def query(self) -> dict[str, Any]:
        rows = [json.dumps({"table": self.rows[0], "where": self.rows[1]})] if self.rows else []
        rows += [json.dumps(dataclasses.asdict(window)) for window in self.windows]
        selectors = {"key": self.keys, "prefix": self.prefixes, "from": self.bounds[:1], "to": self.bounds[1:], "rows": rows}
        return {"prev": json.dumps(self.prev), **selectors}

    def selects(self, key: str) -> bool:
        """Whether a selector other than a window has this key."""
        if not (self.keys or self.prefixes or self.bounds or self.rows or self.windows):
            return True
        if self.bounds and self.bounds[0] <= key and all(key < end for end in self.bounds[1:]):
            return True
        if self.rows and key.startswith(prefix_of(*self.rows)):
            return True
        return key in self.keys or key.startswith(tuple(self.prefixes))


def draw_request(numbers: Random, keys: list[str], is_operator: bool) -> Request:
    """Returns a narrow request around some of these keys."""
    request = Request(prev=numbers.random() < 0.6)
    for kind in numbers.sample(["keys", "prefixes", "range"], numbers.randint(1, 2)):
        some = numbers.choices(keys, k=3)
        # The operator is refused for keys outside the served tables.
        cut = [key[: numbers.randint(key.index("/") + 1 if is_operator else 1, len(key))] for key in some]
        if kind == "keys":
            request.keys = numbers.choices(keys, k=numbers.choice([1, 5, 30]))
        elif kind == "prefixes":
            request.prefixes = cut[: numbers.randint(1, 3)]
        else:
            ends = [key for key in keys if key > some[0] and (not is_operator or key.split("/")[0] == some[0].split("/")[0])]
            request.bounds = [cut[0], numbers.choice([*ends, f"{some[0]}0"])][: 2 if is_operator else numbers.choice([1, 2, 2])]
    return request


def difference(got: dict[str, Any], granted: dict[str, Any]) -> str:
    keys = sorted(key for key in {*got, *granted} if got.get(key) != granted.get(key))
    return "".join(f"\n  {key}: got {got.get(key)}, granted {granted.get(key)}" for key in keys)


class Client:
    """A user's map. One with an invented bookmark has no `rows` until its first transaction or state."""

    def __init__(self, test: Any, user: User, request: Request, bookmark: str = "") -> None:
        self.test, self.user, self.request, self.bookmark = test, user, request, bookmark
        self.is_dated = request.selects(CLOCK)
        self.is_forger = bool(bookmark)
        self.rows: dict[str, Any] | None = None
        self.step = 0
        # The text of each row that has arrived, which also has the columns that a migration has added.
        self.texts: dict[str, str | None] = {}
        self.stream: Stream | None = None
        self.parts: list[Row] = []
        # The `window` of the last `ready`, and the claims and grounds of that state.
        self.window: str | None = None
        self.window_grant: tuple[int, Any] | None = None
        # The starts of the windows. If several choices explain the rows so far, later events decide.
        self.starts: list[tuple[Rank, ...]] = [tuple(() for _ in request.windows)]
        self.has_logged_in = False
        self.wants_state = False

    def granted(self, step: int) -> dict[str, Any]:
        return self.selected(step, self.starts[0])

    def selected(self, step: int, starts: tuple[Rank, ...]) -> dict[str, Any]:
        rows = self.readable(step)
        return {key: row for key, row in rows.items() if self.request.selects(key) or in_windows(key, self.request.windows, starts)}

    def readable(self, step: int) -> dict[str, Any]:
        rows = self.test.granted(self.user.claims(), step)
        # A token gives nothing from the time before it, beyond what the user's token of that time gave.
        earlier = self.test.granted(self.user.claims(step), step)
        return {key: row for key, row in rows.items() if key in earlier}

    def connect(self) -> Stream:
        after = "" if self.wants_state else self.bookmark
        self.stream = Stream(self.test.server.url, self.user.token(), after=after, window=self.window or [], **self.request.query())
        self.test.counts["requests with `window`"] += bool(self.window)
        assert self.stream.status in (200, 503), f"{self.request}: {self.stream.text}"
        return self.stream

    def close(self) -> None:
        if self.stream:
            self.stream.close()
        self.stream, self.parts = None, []

    def log_in(self, user: User) -> None:
        """Resumes a visitor's stream with a user's token."""
        self.close()
        self.user, self.has_logged_in = user, True

    def lacks_window(self) -> bool:
        return bool(self.request.windows) and not self.window

    def catch_up(self) -> None:
        """Reads until the map has the last transaction."""
        deadline, last = time.monotonic() + LIMIT, self.test.last_step()
        try:
            while self.rows != (granted := self.granted(last)):
                assert time.monotonic() < deadline, f"the map stays behind: {difference(self.rows or {}, granted)}"
                self.read()
        except (AssertionError, TimeoutError) as error:
            error.add_note(f"the client of {self.user.claims()} at step {self.step}, with {self.request}")
            error.add_note(f"its stream ends with:\n{self.stream.text[-1500:] if self.stream else ''}")
            raise

    def read(self) -> None:
        """Checks one event."""
        stream = self.stream or self.connect()
        name, data = stream.next()
        self.test.counts[name] += 1
        if stream.bookmark is not None:
            self.bookmark = stream.bookmark
        if name in ("state", "changes"):
            self.parts += data["entries" if name == "state" else "changes"]
        if name == "hello":
            assert data.get("visitor", False) == (self.user.claims() is VISITOR), data
        elif name == "ready":
            self.replace()
            self.window = data.get("window")
            self.wants_state = False
            assert bool(self.window) == bool(self.request.windows), data
        elif name == "changes" and not data.get("more"):
            self.apply()
        elif name in ("reset", "end"):
            assert self.may_be_reset(), f"`{name}` without another token, membership or role: {data}"
            self.discard_parts()
        if name == "end":
            time.sleep(0.05 if stream.status == 503 else 0)
            self.close()

    def steps_ahead(self) -> range:
        return range(self.step, self.test.last_step() + 1)

    def may_be_reset(self) -> bool:
        if self.rows is None or self.step <= self.user.disturbed or self.test.is_migrated:
            return True
        if self.has_logged_in or self.lacks_window() or self.gains_older_row():
            return True
        grounds = [self.test.grounds(self.user.claims(), step) for step in self.steps_ahead()]
        return any(later != grounds[0] for later in grounds)

    def gains_older_row(self) -> bool:
        return any(
            window.added_below(start, self.readable(before), self.readable(after))
            for starts in self.starts
            for window, start in zip(self.request.windows, starts, strict=True)
            for before, after in itertools.pairwise(self.steps_ahead())
        )

    def discard_parts(self) -> None:
        for key, row in self.take_parts()[0].items():
            assert self.request.selects(key) or any(window.contains(key) for window in self.request.windows), f"{key} is not requested"
            assert not row or any(self.readable(step).get(key) == row for step in self.steps_ahead()), f"{key} is not granted"

    def take_parts(self) -> tuple[dict[str, Any], list[Row]]:
        parts, self.parts = self.parts, []
        rows = {part["key"]: self.test.parse(part["value"]) for part in parts}
        assert len(rows) == len(parts), f"a key comes twice: {[part['key'] for part in parts]}"
        return rows, parts

    def replace(self) -> None:
        rows, parts = self.take_parts()
        assert list(rows) == sorted(rows), f"the state is out of order: {list(rows)}"
        self.texts = {part["key"]: part["value"] for part in parts}
        if self.request.windows:
            self.place_windows(self.test.step_of(rows[CLOCK]))
        self.advance(rows)
        for window, start in zip(self.request.windows, self.starts[0], strict=True):
            self.test.counts["windows that kept an older start"] += start != window.start(self.readable(self.step))

    def place_windows(self, step: int) -> None:
        """Finds the starts that a state may have."""
        claims, readable = self.user.claims(), self.readable(step)
        grant = (id(claims), self.test.grounds(claims, step))
        choices: set[tuple[Rank, ...]] = set()
        for starts in self.starts:
            newest = tuple(window.start(readable) for window in self.request.windows)
            kept = tuple(window.start(readable, start) for window, start in zip(self.request.windows, starts, strict=True))
            if not self.window:
                choices.add(newest)
            elif grant == self.window_grant:
                choices.add(kept)
            else:
                # The oracle knows no groups, and cannot tell which windows another token or membership concerns.
                choices.update(itertools.product(*zip(newest, kept, strict=True)))
        self.starts, self.window_grant = sorted(choices), grant
        self.test.counts["states with windows"] += 1
        self.test.counts["states with a choice of starts"] += len(choices) > 1

    def apply(self) -> None:
        assert not self.lacks_window(), "a window resumes without its start"
        changes, parts = self.take_parts()
        assert changes, "an empty transaction"
        if self.rows is None:
            assert self.is_forger, "changes before the state"
            self.rows = self.find_origin(changes, parts)
        for part in parts:
            key, old = part["key"], self.rows.get(part["key"])
            # A forger cannot know whether its rows had the column of a migration.
            is_new = changes[key] != old or part["value"] != self.texts.get(key, None if self.test.is_migrated else part["value"])
            assert is_new, f"an event changes nothing: {part}"
            assert ("prev" in part) == self.request.prev, f"`prev` is not as requested: {part}"
            assert "prev" not in part or self.test.parse(part["prev"]) == old, f"`prev` is not {old}: {part}"
            self.texts[key] = part["value"]
        before = self.step
        self.advance({key: row for key, row in (self.rows | changes).items() if row})
        if self.request.windows and len(self.starts) == 1:
            check_new_rows(self.request.windows, self.starts[0], self.readable(before), self.readable(self.step))

    def find_origin(self, changes: dict[str, Any], parts: list[Row]) -> dict[str, Any]:
        """Returns the granted rows from which a forger's first transaction starts."""
        step = self.test.step_of(changes[CLOCK])
        if prev := next(part.get("prev") for part in parts if part["key"] == CLOCK):
            return self.granted(self.test.step_of(self.test.parse(prev)))
        granted = self.granted(step)
        origins = [self.granted(earlier) for earlier in reversed(range(step))]
        # SQLite may give several transactions one revision.
        exact = (rows for rows in origins if {key for key in {*rows, *granted} if rows.get(key) != granted.get(key)} == set(changes))
        fitting = (rows for rows in origins if {key: row for key, row in (rows | changes).items() if row} == granted)
        return next(exact, None) or next(fitting, origins[0])

    def advance(self, rows: dict[str, Any]) -> None:
        assert not self.is_dated or CLOCK in rows, f"the clock is missing: {list(rows)}"
        steps = [self.test.step_of(rows[CLOCK])] if self.is_dated else self.steps_ahead()
        if len(self.starts) > 1:
            self.starts = [starts for starts in self.starts if self.selected(steps[0], starts) == rows] or self.starts
        step = next((step for step in steps if self.granted(step) == rows), None)
        assert step is not None, f"the map is wrong at step {steps[-1]}: {difference(rows, self.granted(steps[-1]))}"
        assert step >= self.step, f"the map goes back to step {step}"
        self.test.counts["rows"] += len(rows)
        self.test.counts["maps of visitors"] += self.user.claims() is VISITOR
        omitted = self.readable(step).keys() - rows
        self.test.counts["maps cut by a window"] += any(window.contains(key) for window in self.request.windows for key in omitted)
        self.rows, self.step, self.has_logged_in = rows, step, False
