"""To-do lists for teams: each user sees their projects, tasks and teammates, live. For SQLite, it needs only Python.

    python3 app.py todo.db secret

Then run the `kvwatch serve` command that it prints. The application writes its database as always, and kvwatch sends
each change to the members of its project. The page also loads the latest news, and older news on request. A visitor
without a login sees only the public news.

The login is a stand-in: whoever opens /?user=ann is Ann. Like a provider's token, hers says only who she is.
docs/browser/providers.md has the flags for real providers.
"""

import argparse
import base64
import contextlib
import datetime
import hashlib
import hmac
import json
import pathlib
import re
import secrets
import shlex
import sqlite3
import time
import urllib.parse
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

PAGE = pathlib.Path(__file__).with_name("index.html")
# Ids derive from a random id of each request, so that a new project never inherits the members of a deleted one.
SCHEMA = [
    "CREATE TABLE IF NOT EXISTS users(id text PRIMARY KEY, name text NOT NULL, email text)",
    "CREATE TABLE IF NOT EXISTS projects(id text PRIMARY KEY, name text NOT NULL)",
    "CREATE TABLE IF NOT EXISTS members(project_id text, user_id text, PRIMARY KEY (project_id, user_id))",
    "CREATE TABLE IF NOT EXISTS tasks(id text PRIMARY KEY, project_id text NOT NULL, title text NOT NULL)",
    "CREATE TABLE IF NOT EXISTS news(id text PRIMARY KEY, created_at text NOT NULL, audience text NOT NULL, title text NOT NULL)",
]
# Who may read what: a user's projects, with their tasks, members and members' names. The set `mine` only grants.
RULES = [
    "--set mine=members --grant mine.user_id=token.sub",
    "--grant projects.id=mine.project_id",
    "--grant tasks.project_id=mine.project_id",
    "--grant members.project_id=mine.project_id",
    "--grant users.id=members.user_id --columns users=id,name",
    # Users read all news, and visitors the public news. The key orders them by time, so the page can ask for the latest.
    "--grant news --public 'news if audience=public' --key news=created_at",
]
SIGN_UP = "INSERT INTO users VALUES (:user, :name, :email) ON CONFLICT DO NOTHING"
# kvwatch only reads, so the application still checks who may write.
MEMBERSHIP = "SELECT 1 FROM members WHERE project_id = :project AND user_id = :user"
IS_MEMBER = f"EXISTS ({MEMBERSHIP})"
# Without a member, nobody could ever see a project again.
HAS_OTHERS = "EXISTS (SELECT 1 FROM members WHERE project_id = :project AND user_id <> :value)"
# The page repeats a request whose response was lost, so a repeat must not create a second row.
ACTIONS = {
    "/create": [
        # Only a new project gets this member. Otherwise, a removed creator could return by repeating the request.
        "INSERT INTO members SELECT :id, :user WHERE NOT EXISTS (SELECT 1 FROM projects WHERE id = :id) ON CONFLICT DO NOTHING",
        "INSERT INTO projects VALUES (:id, :value) ON CONFLICT DO NOTHING",
    ],
    "/invite": [f"INSERT INTO members SELECT :project, :value WHERE {IS_MEMBER} ON CONFLICT DO NOTHING"],
    "/remove": [
        # The update locks the project, so that two members cannot remove each other at the same time.
        "UPDATE projects SET name = name WHERE id = :project",
        f"DELETE FROM members WHERE project_id = :project AND user_id = :value AND {IS_MEMBER} AND {HAS_OTHERS}",
    ],
    "/add": [f"INSERT INTO tasks SELECT :task, :project, :value WHERE {IS_MEMBER} ON CONFLICT DO NOTHING"],
    "/done": [f"DELETE FROM tasks WHERE project_id = :project AND id = :task AND {IS_MEMBER}"],
    "/post": ["INSERT INTO news VALUES (:id, :now, 'users', :value) ON CONFLICT DO NOTHING"],
    "/publish": ["INSERT INTO news VALUES (:id, :now, 'public', :value) ON CONFLICT DO NOTHING"],
}


def sign(claims: dict[str, Any], secret: str) -> str:
    """Returns a JWT. With PyJWT, this is `jwt.encode(claims, secret)`."""

    def encode(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    message = b".".join(encode(json.dumps(part).encode()) for part in [{"alg": "HS256", "typ": "JWT"}, claims])
    return (message + b"." + encode(hmac.digest(secret.encode(), message, "sha256"))).decode()


def execute(database: str, statements: list[str], parameters: dict[str, str]) -> bool:
    """Commits one transaction. Returns whether its last statement has changed or found a row."""

    def has_rows(cursor: Any) -> bool:
        return bool(cursor.fetchall() if cursor.description else cursor.rowcount > 0)

    if "://" in database:
        import psycopg

        with psycopg.connect(database) as connection:
            cursors = [connection.execute(re.sub(r":(\w+)", r"%(\1)s::text", statement), parameters) for statement in statements]
            return has_rows(cursors[-1])
    with contextlib.closing(sqlite3.connect(database, timeout=60)) as file, file:
        return has_rows([file.execute(statement, parameters) for statement in statements][-1])


class Handler(BaseHTTPRequestHandler):
    options: argparse.Namespace

    def do_GET(self) -> None:
        path, user = self.route()
        if path == "/":
            if user:
                execute(self.options.database, [SIGN_UP], {"user": user, "name": user.title(), "email": f"{user}@example.com"})
            self.respond(PAGE.read_text(encoding="utf-8").replace("KVWATCH", self.options.kvwatch), "text/html")
        elif path == "/token":
            claims = {"sub": user, "aud": "todo", "exp": time.time() + self.options.lifetime}
            self.respond(sign(claims, self.options.secret.read_text().split()[-1]) if user else "")
        else:
            self.send_error(HTTPStatus.NOT_FOUND)

    def do_POST(self) -> None:
        path, user = self.route()
        if not user:
            self.respond("you are not logged in", status=HTTPStatus.FORBIDDEN)
            return
        try:
            statements = ACTIONS[path]
            body = json.loads(self.rfile.read(int(self.headers["content-length"])))
            parameters = {field: str(body[field]) for field in ["project", "value", "task", "request"]}
        except (KeyError, TypeError, ValueError):
            self.send_error(HTTPStatus.BAD_REQUEST)
            return
        if not parameters["value"].strip() and path not in ["/done", "/remove"]:
            self.send_error(HTTPStatus.BAD_REQUEST)
            return
        now = datetime.datetime.now(datetime.timezone.utc).isoformat(timespec="microseconds")  # noqa: UP017 (for Python before 3.11)
        # A repeat gets the same id, and the hash keeps a user from choosing the id of somebody else's row.
        row_id = hashlib.sha256(json.dumps([user, parameters["request"]]).encode()).hexdigest()[:32]
        parameters.update(user=user, id=row_id, now=now)
        if execute(self.options.database, statements, parameters) or path in ["/create", "/post", "/publish"]:
            self.respond("")
        elif not execute(self.options.database, [MEMBERSHIP], parameters):
            self.respond("you are no longer a member of this project", status=HTTPStatus.FORBIDDEN)
        elif path == "/remove" and parameters["value"] == user:
            self.respond("a project needs a member, and you are the last one", status=HTTPStatus.CONFLICT)
        else:
            # A member's write may change nothing either, for example if a teammate has finished the same task.
            self.respond("")

    def route(self) -> tuple[str, str]:
        """Returns the path and the user, who is empty for a visitor. A real application takes the user from its session."""
        url = urllib.parse.urlsplit(self.path)
        return url.path, urllib.parse.parse_qs(url.query).get("user", [""])[0].strip().lower()

    def respond(self, text: str, kind: str = "text/plain", status: HTTPStatus = HTTPStatus.OK) -> None:
        self.send_response(status)
        self.send_header("content-type", f"{kind}; charset=utf-8")
        self.send_header("cache-control", "no-store")
        self.end_headers()
        self.wfile.write(text.encode())


def main() -> None:
    parser = argparse.ArgumentParser(description="To-do lists for teams, with live updates from kvwatch.")
    parser.add_argument("database", help="a SQLite file, or a postgres:// URL (needs psycopg)")
    parser.add_argument("secret", type=pathlib.Path, help="the file with the secret; created if it is missing")
    parser.add_argument("--kvwatch", default="http://127.0.0.1:8080", help="the URL of `kvwatch serve`")
    parser.add_argument("--port", type=int, default=3000)
    parser.add_argument("--lifetime", type=float, default=900, help="of a token, in seconds")
    options = Handler.options = parser.parse_args()
    if not options.secret.exists():
        options.secret.touch(0o600)
        options.secret.write_text(secrets.token_hex(32) + "\n")
    execute(options.database, SCHEMA, {})
    server = ThreadingHTTPServer(("127.0.0.1", options.port), Handler)
    origin = f"http://localhost:{server.server_port}"
    command = [
        shlex.join(["kvwatch", "serve", options.database, "--listen", urllib.parse.urlsplit(options.kvwatch).netloc]),
        shlex.join(["--jwt-key-file", str(options.secret), "--jwt-audience", "todo"]),
        # To a browser, the two names of this machine are different origins.
        f"--allow-origin {origin} --allow-origin http://127.0.0.1:{server.server_port}",
        *RULES,
    ]
    print(" \\\n  ".join(command))
    print(f"\nRun this command, and open {origin}/?user=ann and {origin}/?user=bob, or {origin}/ as a visitor", flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main()
