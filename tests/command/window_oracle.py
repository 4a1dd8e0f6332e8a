"""The rows of windows, as the HTTP reference defines them. The oracle never reads the server's text `window`."""

import dataclasses
from collections.abc import Iterable
from typing import Any

from grant_rules import Row, key_part

MAX_GROWTH = 1000
# The place of a key in the order of values. As a start, the empty rank admits all keys.
Rank = tuple[tuple[int, Any], ...]


def rank_part(part: str) -> tuple[int, Any]:
    """Reverses `key_part`. NULL comes first, and then numbers and text."""
    if part == "NULL":
        return 0, None
    if part.isdigit():
        return 1, int(part)
    return 2, part.strip("'").replace("%2C", ",").encode()


def rank(key: str) -> Rank:
    return tuple(map(rank_part, key.partition("/")[2].split(",")))


def prefix_of(table: str, where: Row) -> str:
    return f"{table}/" + "".join(f"{key_part(value)}," for value in where.values())


@dataclasses.dataclass
class Window:
    table: str
    where: Row
    last: int

    def contains(self, key: str, start: Rank = ()) -> bool:
        return key.startswith(prefix_of(self.table, self.where)) and rank(key) >= start

    def start(self, granted: Iterable[str], earlier: Rank | None = None) -> Rank:
        """Returns the start for a state. `earlier` is the start of the last state, if that had the same grant."""
        ranks = sorted(rank(key) for key in granted if self.contains(key))
        if earlier is not None and self.last <= sum(other >= earlier for other in ranks) <= self.last + MAX_GROWTH:
            return earlier
        return ranks[-self.last] if len(ranks) >= self.last else ()

    def added_below(self, start: Rank, before: Row, after: Row) -> list[str]:
        """Returns the keys that the granted rows have gained below the start."""
        return [key for key in after.keys() - before.keys() if self.contains(key) and rank(key) < start]


def check_new_rows(windows: list[Window], starts: Iterable[Rank], before: Row, after: Row) -> None:
    """Fails if a transaction without a new state has dropped a new row that is among the newest."""
    for window, start in zip(windows, starts, strict=True):
        missed = [key for key in window.added_below(start, before, after) if window.contains(key, window.start(after))]
        assert not missed, f"{window} lacks the new rows {missed}"


def in_windows(key: str, windows: list[Window], starts: Iterable[Rank]) -> bool:
    return any(window.contains(key, start) for window, start in zip(windows, starts, strict=True))
