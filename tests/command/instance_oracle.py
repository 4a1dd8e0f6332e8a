"""The forum that the random histories of instances add to `teams`, and the judge of one map's journal."""

import collections
from random import Random
from typing import Any

from grant_client import CLOCK, difference
from grant_rules import Row
from maps import tag_of
from window_oracle import Rank, Window, check_new_rows, in_windows, prefix_of

# Only users get this row, so it shows whether a login has taken effect.
LOBBY = "lobby/1"
# The ids of boards, projects and users.
IDS = [1, 10, 2]
# Their text sorts in another order.
POST_IDS = [*range(5, 15), *range(95, 105)]
# The server refuses this `last`.
TOO_MANY = 10_001

FORUM_TABLES = {"boards": "visibility text", "posts": f"board_id integer, user_id integer, body text DEFAULT '{'x' * 400}'"}
FORUM_RULES = [
    "--public=clock",
    "--key=clock=",
    "--alias=lobby=clock",
    "--grant=lobby",
    "--set=seen=boards",
    "--public=seen if visibility=public",
    "--grant=seen.id=members.project_id",
    "--public=boards if visibility=public",
    "--grant=boards.id=members.project_id",
    "--key=boards=",
    "--public=posts.board_id=seen.id",
    "--grant=posts.board_id=seen.id",
    "--grant=posts.user_id=token.sub",
    "--key=posts=board_id",
]
FORUM_ORACLE = """
    WITH readers AS (
        SELECT 'visitor' AS reader, id AS board_id FROM boards WHERE visibility = 'public'
        UNION SELECT '' || user_id, b.id FROM members JOIN boards b ON b.id = project_id WHERE active AND deleted_at IS NULL
    )
    SELECT reader, 'boards/' || id, tag FROM readers JOIN boards ON id = board_id
    UNION SELECT reader, 'posts/' || board_id || ',' || id, tag FROM readers JOIN posts USING (board_id)
    UNION SELECT '' || user_id, 'posts/' || board_id || ',' || id, tag FROM posts
    UNION SELECT 'visitor', 'clock/1', tag FROM clock
    UNION SELECT 'everybody', 'lobby/1', tag FROM clock
    UNION SELECT 'projects of ' || user_id, '' || project_id, '' FROM members WHERE active AND deleted_at IS NULL AND project_id IS NOT NULL
"""


def write_forum(numbers: Random, tag: str) -> list[str]:
    """Returns the statements of one write."""
    if numbers.random() < 0.15:
        table, id = "boards", numbers.choice(IDS)
        values = {"visibility": numbers.choice(["'public'", "'public'", "'members'"])}
    else:
        table, id = "posts", numbers.choice(POST_IDS)
        values = {"board_id": str(numbers.choice(IDS)), "user_id": str(numbers.choice([*IDS, "NULL"]))}
    delete = f"DELETE FROM {table} WHERE id = {id}"
    insert = f"INSERT INTO {table}(id, {', '.join(values)}, tag) VALUES({id}, {', '.join(values.values())}, '{tag}')"
    return numbers.choices([[delete], [delete, insert], [f"UPDATE {table} SET tag = '{tag}' WHERE id = {id}"]], [1, 5, 1])[0]


def draw_selector(numbers: Random) -> Row:
    """Returns some rows of a table, mostly as a window."""
    table = numbers.choice(["posts", "posts", "posts", "tasks", "notes"])
    column = {"posts": "board_id", "tasks": "project_id", "notes": "org"}[table]
    values: list[Any] = ["large", "a", "ab"] if table == "notes" else list(IDS)
    wheres = [{column: value} for value in numbers.sample(values, 2)]
    selector: Row = {"table": table}
    if numbers.random() < 0.7:
        selector["where"] = numbers.choice([wheres[0], wheres[0], wheres])
    if numbers.random() < 0.85:
        selector["last"] = numbers.choice([1, 2, 2, 3, 5, 8])
    return selector


def draw_base(numbers: Random) -> Row:
    """Returns the keys that the judge needs. The large notes make a map worth digests."""
    return {"key": [CLOCK, LOBBY], **({"prefix": "notes/large,"} if numbers.random() < 0.6 else {})}


def draw_selectors(numbers: Random) -> list[Row | str]:
    """Returns an argument of `select`."""
    others: list[Row | str] = ["boards", "members", "notes", "posts", "people", {"prefix": "t"}, {"prefix": ""}]
    rows = [draw_selector(numbers) for _ in range(numbers.choice([0, 1, 1, 2, 3]))]
    return [draw_base(numbers), *rows, *numbers.sample(others, numbers.randrange(3))]


class Selection:
    """The selectors of one call, with the start and the grant that each window had in the last state."""

    def __init__(self, selectors: list[Row | str]) -> None:
        self.keys: list[str] = []
        self.prefixes: list[str] = []
        self.windows: list[Window] = []
        for selector in selectors:
            self.add({"table": selector} if isinstance(selector, str) else selector)
        self.is_refused = any(window.last == TOO_MANY for window in self.windows)
        self.starts: list[Rank] = [() for _ in self.windows]
        self.grants: list[object] = [None for _ in self.windows]

    def add(self, selector: Row) -> None:
        self.keys += selector.get("key", [])
        if "prefix" in selector:
            self.prefixes.append(selector["prefix"])
        wheres = selector.get("where", {})
        for where in wheres if isinstance(wheres, list) else [wheres]:
            if "last" in selector:
                self.windows.append(Window(selector["table"], where, selector["last"]))
            elif "table" in selector:
                self.prefixes.append(prefix_of(selector["table"], where))

    def selects(self, key: str) -> bool:
        return key in self.keys or key.startswith(tuple(self.prefixes)) or in_windows(key, self.windows, self.starts)


class Judge:
    """Checks the journal of a tab of maps.mjs, entry by entry. `oracle` has the rows of each reader after each transaction."""

    def __init__(self, oracle: list[dict[str, Row]], claims: Row, selector: Row, is_visitor: bool) -> None:
        self.oracle, self.user, self.orgs = oracle, claims["sub"], claims["app"]["orgs"]
        self.has_token = self.shows_user = not is_visitor
        self.shown = self.wanted = Selection([selector or {"prefix": ""}])
        self.steps: list[int] = []
        self.granted: Row = {}
        self.open_syncs = 0
        self.counts: collections.Counter[str] = collections.Counter(windows=len(self.shown.windows))

    def check(self, entry: Row) -> None:
        is_selecting = self.wanted is not self.shown
        match entry["type"]:
            case "state" | "changes":
                self.check_rows(entry["rows"], is_state=entry["type"] == "state")
            case "select":
                self.wanted = Selection(entry["selectors"])
                self.counts["selects"] += 1
                self.counts["windows"] += len(self.wanted.windows)
                self.counts["selects during a select"] += is_selecting
                self.counts["selects during a sync"] += self.open_syncs > 0
            case "selected":
                assert not is_selecting, "select() has resolved early"
            case "refused":
                # Calls that overlap are rejected together.
                assert self.wanted.is_refused or not is_selecting, entry
                assert "`last` must be" in entry["error"], entry
                self.wanted = self.shown
                self.counts["refused selects"] += 1
            case "synced":
                self.open_syncs -= 1
                assert self.shows_user or not entry["hadToken"], "sync() has ignored the login"
            case "sync" | "login" | "move" | "restart" as kind:
                self.open_syncs += kind == "sync"
                self.has_token |= kind == "login"
                self.counts[f"{kind}s"] += 1
                self.counts[f"{kind}s during a select"] += is_selecting

    def check_rows(self, rows: dict[str, str], is_state: bool) -> None:
        tags = {key: tag_of(row) for key, row in rows.items()}
        step = int(str(tags[CLOCK]))
        self.steps.append(step)
        self.shows_user |= self.has_token and LOBBY in rows
        readers = ["visitor", "everybody", self.user, *self.orgs] if self.shows_user else ["visitor"]
        granted = {key: tag for reader in readers for key, tag in self.oracle[step][reader].items()}
        if is_state:
            self.shown = self.wanted
            self.place_windows(granted, step)
        else:
            check_new_rows(self.shown.windows, self.shown.starts, self.granted, granted)
        self.granted = granted
        assert self.shown is self.wanted, "the old selectors got a change during select()"
        selected = {key: tag for key, tag in granted.items() if self.shown.selects(key)}
        assert tags == selected, f"the map is wrong at step {step}: {difference(tags, selected)}"
        assert "secret" not in str(rows)
        self.counts["states"] += 1
        self.counts["states of visitors"] += not self.shows_user
        self.counts["states cut by a window"] += any(window.contains(key) for window in self.shown.windows for key in granted.keys() - tags)

    def place_windows(self, granted: Row, step: int) -> None:
        starts, grants = self.shown.starts, self.shown.grants
        for nth, window in enumerate(self.shown.windows):
            grant = self.grant_of(window, step)
            starts[nth] = window.start(granted, starts[nth] if grant == grants[nth] else None)
            self.counts["windows that kept an older start"] += starts[nth] != window.start(granted)
            self.counts["windows with another grant"] += grants[nth] not in (None, grant)
            grants[nth] = grant

    def grant_of(self, window: Window, step: int) -> set[str]:
        """Returns the values of claims and memberships that can give rows of a window."""
        if not self.shows_user:
            return set()
        projects = set(self.oracle[step][f"projects of {self.user}"])
        if window.table == "posts":
            return {"author", *projects}
        values = projects if window.table == "tasks" else set(self.orgs)
        return values & set(map(str, window.where.values())) if window.where else values
