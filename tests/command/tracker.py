"""An issue tracker for the tests of rules, and a reader that checks each event against the rows that it holds."""

import contextlib
import json

import teams
from processes import eventually
from teams import token

TABLES = {
    "admins": "user_id integer,",
    "comments": "issue_id integer, author integer,",
    "issues": "project_id integer, owner integer, sharing text DEFAULT 'private', reader_ids text, deleted_at text,",
    "remarks": "issue_id integer,",
    "votes": "comment_id integer,",
}
MEMBERS = "grant members.user_id=token.sub"
BY_TEAM = "grant issues.project_id=members.project_id"
PUBLIC = "grant issues if issues.sharing=public"
ADMINS = "grant admins.user_id=token.sub"
COMMENTS = "grant comments.issue_id=issues.id"
# The set `seen` has the issues that a user can read, and their comments follow it.
SEEN = ["set seen=issues", "grant issues.id=seen.id", "grant comments.issue_id=seen.id"]
SEEN_BY_TEAM = "grant seen.project_id=members.project_id"
# An issue keeps its key and its value when it moves to another team or becomes public.
TRACKER = [MEMBERS, "key issues=", "columns issues=tag", *SEEN, SEEN_BY_TEAM, "grant seen if sharing=public"]
# Ann is in team 3, Bob in team 4, Cy in both, and Eve in none.
ANN, BOB, CY, EVE = "7", "8", "9", "10"
PEOPLE = "INSERT INTO members(id, user_id, project_id) VALUES(1, 7, 3), (2, 8, 4), (3, 9, 3), (4, 9, 4)"


def literal(value):
    if value is None:
        return "NULL"
    return "'{}'".format(value.replace("'", "''")) if isinstance(value, str) else str(value)


def insert(table, **row):
    return f"INSERT INTO {table}({', '.join(row)}) VALUES({', '.join(map(literal, row.values()))})"


def update(table, id, **row):
    return f"UPDATE {table} SET {', '.join(f'{name} = {literal(value)}' for name, value in row.items())} WHERE id = {id}"


def issue(id, team=3, tag="issue", **row):
    return insert("issues", id=id, project_id=team, tag=tag, **row)


def comment(id, issue=1, tag="comment", **row):
    return insert("comments", id=id, issue_id=issue, tag=tag, **row)


def series(count, table, **row):
    """Inserts rows with the ids from 1 to `count`. The other values are SQL, and may use `id`."""
    ids = f"WITH RECURSIVE ids(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM ids WHERE id < {count})"
    return f"{ids} INSERT INTO {table}(id, {', '.join(row)}) SELECT id, {', '.join(map(str, row.values()))} FROM ids"


def as_flags(lines):
    return [f"--{line.replace(' ', '=', 1)}" for line in lines]


def tags(rows):
    """Returns the tag of each row, or None for a delete. Leaves out the clock and the memberships."""
    return {key: value and json.loads(value)["tag"] for key, value in rows.items() if not key.startswith(("clock/", "members/"))}


class Reader:
    """Fails on a state out of order, a wrong `prev`, an event that changes nothing, and the end of its grant."""

    def __init__(self, stream, rows=None):
        self.stream, self.rows = stream, self._state(stream) if rows is None else dict(rows)

    @staticmethod
    def _state(stream):
        entries = []
        while "ready" not in stream.seen:
            assert stream.status == 200, stream.text
            name, data = stream.next()
            assert name != "end", stream.text[-1000:]
            entries += data.get("entries", [])
        keys = [entry["key"].encode() for entry in entries]
        assert keys == sorted(set(keys)), f"a state is out of order, or repeats a key: {keys[:50]}"
        return {entry["key"]: entry["value"] for entry in entries}

    def tags(self):
        return tags(self.rows)

    def transaction(self):
        """Applies the next transaction, and returns its values. `parts` is then the number of its events."""
        changes, self.parts = [], 0
        while True:
            name, data = self.stream.next()
            assert name not in ("end", "reset", "lagged"), self.stream.text[-1000:]
            if name == "changes":
                changes += data["changes"]
                self.parts += 1
                if not data.get("more"):
                    break
        values = {change["key"]: change["value"] for change in changes}
        assert changes, "a transaction is empty"
        assert len(values) == len(changes), f"a transaction repeats a key: {changes[:20]}"
        for change in changes:
            held = self.rows.pop(change["key"], None)
            assert change["value"] != held, f"{change} changes nothing"
            assert change.get("prev", held) == held, f"{change} does not follow {held}"
        self.rows |= {key: value for key, value in values.items() if value is not None}
        return values

    def until_tick(self, tick):
        """Returns the tags of each transaction up to this time of the clock."""
        transactions = []
        while json.loads(self.rows["clock/1"])["tag"] != tick:
            transactions.append(tags(self.transaction()))
        return [changes for changes in transactions if changes]


class Tracker:
    """Adds `TABLES` and `PEOPLE` to the database of a class of `teams`."""

    def setUp(self):
        super().setUp()
        self.ticks = 0
        tables = [f"CREATE TABLE {name}(id integer PRIMARY KEY, {columns} tag text)" for name, columns in TABLES.items()]
        self.commit(*tables, PEOPLE, "INSERT INTO clock VALUES(1, '0')")
        self.install(*teams.TABLES, *TABLES)

    def keys(self):
        return ["--jwt-key-file", self.secret, "--jwt-audience", "kvwatch", "--token-file", self.operator]

    def serve_rules(self, *lines):
        """Passes lines of a rules file as flags. Everybody reads the clock."""
        self.server = self.serve(self.source, *as_flags([*lines, "grant clock"]), *self.keys())
        return self.server

    def refusal(self, *lines, status=1):
        return self.kvwatch("serve", self.source, *as_flags(lines), *self.keys(), "--listen", 0, status=status)

    def logged(self, *parts):
        """Waits for a line of the log that has all these parts."""
        messages = self.server.messages
        return eventually(lambda: [line for line in messages if all(part in line for part in parts)], lambda: messages)

    def reader(self, sub, query=None, **claims):
        return Reader(self.stream(token(sub=sub, **claims), **query or {}))

    def readers(self, *subs):
        return [self.reader(sub) for sub in subs]

    def granted(self, sub, **claims):
        """Returns the keys of a user's state."""
        with contextlib.closing(self.stream(token(sub=sub, **claims))) as stream:
            return list(Reader(stream).tags())

    def sync(self):
        """Waits until the server has every commit. The next commit then gets a revision of its own."""

        def is_synced():
            with contextlib.closing(self.stream("operator", key="clock/1", _sync="true")) as stream:
                return '"synced":true' in stream.text

        eventually(is_synced, lambda: self.server.messages)

    def tick(self):
        self.sync()
        self.ticks += 1
        self.commit(update("clock", 1, tag=str(self.ticks)))
        return str(self.ticks)

    def effects(self, readers, *statements):
        """Commits one transaction, and returns the tags that each reader gets, all at once."""
        self.commit(*statements)
        tick = self.tick()
        received = [reader.until_tick(tick) for reader in readers]
        self.assertLessEqual(max(map(len, received)), 1, "one transaction has arrived as several")
        return [transactions[0] if transactions else {} for transactions in received]


class Sqlite(Tracker, teams.SqliteTeams):
    pass


class ReadOnly(Sqlite):
    """SQLite without triggers."""

    def install(self, *tables):
        pass


class Postgres(Tracker, teams.PostgresTeams):
    pass
