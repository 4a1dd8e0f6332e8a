"""Databases for the tests of `--grant`, and a client that reads its stream event by event."""

import contextlib
import http.client
import json
import time
import urllib.parse

import psycopg
from cluster import Cluster
from processes import LIMIT, CommandTest, eventually
from users import SECRET, bearer, sign

# Each write gives its row a new `tag`.
TABLES = {
    "clock": "",
    "members": "user_id integer, project_id integer, active boolean DEFAULT true, deleted_at text,",
    "notes": "org text,",
    "people": "password text DEFAULT 'secret',",
    "projects": "",
    "tasks": "project_id integer,",
}
RULES = """
    --grant people.id=teammates.user_id --columns people=tag
    --grant members.user_id=token.sub --where members.active=true --where members.deleted_at=NULL
    --grant projects.id=members.project_id
    --grant tasks.project_id=members.project_id
    --alias teammates=members --grant teammates.project_id=members.project_id
    --where teammates.active=true --where teammates.active=false --where teammates.active=NULL
    --where teammates.deleted_at=NULL --columns teammates=user_id,project_id,tag
    --grant notes.org=token.app.orgs
    --grant clock
"""


def token(**claims):
    return sign({"exp": time.time() + 3600, "aud": "kvwatch", **claims})


class Stream:
    """One response. `bookmark` is its last id, and `seen` has the names of its events so far."""

    def __init__(self, url, token, headers=(), post=False, **query):
        self.connection = http.client.HTTPConnection(url.removeprefix("http://"), timeout=LIMIT)
        query = urllib.parse.urlencode({"state": "true", "prev": "true", **query}, doseq=True)
        if post:
            form = {"content-type": "application/x-www-form-urlencoded"}
            self.connection.request("POST", "/v1/watch", query, bearer(token) | form | dict(headers))
        else:
            self.connection.request("GET", f"/v1/watch?{query}", headers=bearer(token) | dict(headers))
        self.response = self.connection.getresponse()
        self.status, self.bookmark, self.seen = self.response.status, None, []
        self.text = "" if self.status == 200 else self.response.read().decode()

    def next(self):
        """Returns the name and the data of the next event. A closed connection counts as `end`."""
        fields = {}
        with contextlib.suppress(ConnectionError, http.client.IncompleteRead):
            while line := self.response.readline().decode():
                self.text += line
                if line == "\n":
                    self.bookmark = fields.get("id", self.bookmark)
                    self.seen.append(fields["event"])
                    return fields["event"], json.loads(fields["data"])
                name, _, value = line.partition(":")
                fields[name] = value.strip()
        return "end", {}

    def until(self, last):
        """Returns the keys of all events up to one with this name, or None if the stream ends before."""
        keys = []
        while True:
            name, data = self.next()
            keys += [row["key"] for row in data.get("entries", data.get("changes", []))]
            if name in (last, "end"):
                return keys if name == last else None

    def close(self):
        self.connection.close()


class SqliteTeams(CommandTest):
    """Has the empty `TABLES`."""

    def open(self):
        return self.file, self.enterContext(self.connect())

    def setUp(self):
        super().setUp()
        self.source, self.database = self.open()
        self.commit(*[f"CREATE TABLE {name}(id integer PRIMARY KEY, {columns} tag text)" for name, columns in TABLES.items()])
        self.install(*TABLES)
        self.secret, self.operator = self.directory / "secret", self.directory / "operator"
        self.secret.write_text(SECRET)
        self.operator.write_text("operator")

    def install(self, *tables):
        self.kvwatch("install", self.source, *[f"--table={name}" for name in tables])

    def commit(self, *statements):
        for statement in ["BEGIN IMMEDIATE" if self.source == self.file else "BEGIN", *statements, "COMMIT"]:
            self.database.execute(statement)

    def flags(self, text):
        audience = ["--jwt-audience", "kvwatch"] if "--grant" in text else []
        return [self.source, *text.split(), "--jwt-key-file", self.secret, "--token-file", self.operator, *audience]

    def serve_with(self, text):
        self.server = self.serve(*self.flags(text))

    def stream(self, token, **query):
        """Opens a stream, and reads its greeting. A busy server may first ask the client to come back."""

        def attempt():
            stream = self.enterContext(contextlib.closing(Stream(self.server.url, token, **query)))
            return (stream.status != 200 or stream.next()[0] == "hello") and stream

        return eventually(attempt)

    def state(self, token, **query):
        with contextlib.closing(self.stream(token, **query)) as stream:
            return stream.until("ready")


class PostgresTeams(SqliteTeams):
    """The tests of one class share a cluster."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster("wal_level = logical"))

    def open(self):
        database = self.enterContext(psycopg.connect(self.cluster.url(), autocommit=True))
        database.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        return self.cluster.url(), database
