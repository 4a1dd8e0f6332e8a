"""Databases with a table `todos`, tokens, and clients that keep every byte that they get."""

import base64
import contextlib
import hmac
import json
import sqlite3
import threading
import time

import httpx
from processes import LIMIT, CommandTest, free_port

SECRET = "0123456789abcdef" * 2


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=")


def sign(claims, secret=SECRET, algorithm="HS256"):
    """`secret` may be a function that signs."""
    message = b".".join(encode(json.dumps(it).encode()) for it in [{"alg": algorithm}, claims])
    signature = secret(message) if callable(secret) else hmac.digest(secret.encode(), message, "sha256")
    return (message + b"." + encode(signature)).decode()


def claims_of(user, lifetime=3600):
    return {"exp": time.time() + lifetime, "kvwatch": {"rows": [{"table": "todos", "where": {"user_id": user}}]}}


def bearer(token):
    return {} if token is None else {"authorization": f"Bearer {token}"}


class Follower(threading.Thread):
    """Keeps the rows that a token permits, and resumes after each end of its stream."""

    def __init__(self, url, token, after=None):
        super().__init__(daemon=True)
        self.url, self.token, self.after = url, token, after
        self.rows, self.received, self.ends, self.is_stopped = {}, [], [], False
        self.start()

    def run(self):
        with httpx.Client(timeout=LIMIT, verify=False) as client:
            while not self.is_stopped:
                headers = {**bearer(self.token()), "last-event-id": self.after or ""}
                url = f"{self.url}/v1/watch?state=true&prev=true"
                with contextlib.suppress(httpx.TransportError), client.stream("GET", url, headers=headers) as response:
                    self.read(response.iter_lines())
                time.sleep(0.05)

    def read(self, lines):
        event, parts = {}, []
        for line in lines:
            self.received.append(line)
            if self.is_stopped:
                return
            if line:
                name, _, event[name] = line.partition(": ")
                continue
            name, data = event.get("event"), json.loads(event.get("data", "{}"))
            parts = [] if name == "reset" else parts + data.get("entries", data.get("changes", []))
            if name == "end":
                self.ends.append(data["reason"])
            if name == "ready" or name == "changes" and "id" in event:
                rows = ({} if name == "ready" else self.rows) | {it["key"]: json.loads(it["value"] or "null") for it in parts}
                self.rows, parts = {key: row for key, row in rows.items() if row}, []
            self.after, event = event.get("id", self.after), {}

    def stop(self):
        self.is_stopped = True


class UsersTest(CommandTest):
    """Serves `todos` from SQLite with triggers. Other databases override the next three methods."""

    def create(self):
        """Creates the table, and returns the source."""
        self.sql("CREATE TABLE todos(id INTEGER PRIMARY KEY, user_id integer, title text)")
        self.kvwatch("install", self.file, "--table", "todos")
        return self.file

    def database(self):
        """A context with a connection that commits only on request."""
        return contextlib.closing(sqlite3.connect(self.file, timeout=LIMIT))

    def upsert(self, id, user, title):
        return f"REPLACE INTO todos VALUES({id}, {user}, '{title}')"

    def setUp(self):
        super().setUp()
        self.source, self.secret, self.port = self.create(), self.directory / "secret", free_port()
        self.secret.write_text(SECRET + "\n")

    def commit(self, *statements):
        with self.database() as connection:
            for statement in statements:
                connection.execute(statement)
            connection.commit()

    def rows_of(self, user):
        with self.database() as connection:
            rows = connection.execute(f"SELECT id, title FROM todos WHERE user_id = {user} ORDER BY id").fetchall()
        return {f"todos/{user},{id}": {"id": id, "user_id": user, "title": title} for id, title in rows}

    def serve_users(self, *flags):
        return self.serve(self.source, "--table", "todos", "--key", "todos=user_id", "--jwt-key-file", self.secret, *flags, port=self.port)

    def follow(self, *arguments, **options):
        follower = Follower(*arguments, **options)
        self.addCleanup(follower.stop)
        return follower
