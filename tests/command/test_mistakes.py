"""The wrong command lines of a first hour. Each message names the mistake or its remedy, and repeats no password."""

import contextlib
import shlex

from processes import CommandTest

SECRET = "hunter2"
URL = f"postgres://ann:{SECRET}@127.0.0.1:1/shop"
TODOS = "app.db --table todos"

# The line, its exit status, and a part of its message.
MISTAKES = [
    # Subcommands and order
    ("app.db", 2, "start with a subcommand"),
    ("watch app.db", 2, "write `kvwatch tail`"),
    ("uninstall app.db", 2, "write `kvwatch remove`"),
    ("tial app.db", 2, "mean `kvwatch tail`"),
    ("version", 2, "--version"),
    ("app.db tail", 2, "comes first"),
    ("--table todos tail app.db", 2, "comes first"),
    # Missing and stray words
    ("tail --table todos", 2, "name a SQLite file or a URL"),
    ("status", 2, "name a SQLite file or a URL"),
    ("completions", 2, "name bash"),
    ("tail app.db --table --once", 2, "value is required for '--table"),
    ("install app.db todos", 2, "--table before the name"),
    ("tail todos app.db", 2, "name one source"),
    (f"remove {TODOS} users", 2, "repeat --table"),
    ("tail app.db table=todos", 2, "two dashes: --table"),
    ("tail app.db -table todos", 2, "two dashes: --table"),
    (f"tail {TODOS} --state true", 2, "takes no value"),
    (f"tail {TODOS} --incomplete-rows --where id=1", 2, "cannot be used with"),
    ("tail app.db 'select * from todos'", 2, "takes no SQL"),
    (f"tail {TODOS} done=0", 2, "follows --where"),
    # Typos and lists
    ("tail app.db --tables todos", 2, "similar argument exists: '--table'"),
    ("tail app.db --table todo", 1, "the database has"),
    ("install app.db --table todos,users", 1, "--table todos --table users"),
    (f"install {TODOS} --columns users=id,name", 1, "second table"),
    (f"tail {TODOS} --table users --columns id,title", 2, "write TABLE=COLUMNS"),
    # Flags of other tools and subcommands
    ("tail -f app.db", 2, "by default"),
    ("tail -n 10 app.db", 2, "--once prints"),
    ("tail app.db -t todos", 2, "write --table"),
    ("tail app.db --json", 2, "gets JSON lines"),
    ("tail app.db --since 1h", 2, "--position FILE"),
    ("tail --db app.db", 2, "without a flag"),
    (f"tail {TODOS} --filter done=0", 2, "--where COLUMN=VALUE"),
    (f"tail {TODOS} --listen 8080", 2, "flag of `kvwatch run`, `kvwatch serve`"),
    (f"install {TODOS} --where done=0", 2, "flag of `kvwatch tail`"),
    (f"run {TODOS} --debounce 1s -- cat", 2, "--settle"),
    (f"serve {TODOS} --port 8080", 2, "write --listen"),
    (f"serve {TODOS} --cors", 2, "--allow-origin"),
    (f"serve {TODOS} --jwt-issuer me", 2, "need keys"),
    # The place of `--`
    (f"run {TODOS}", 2, "after --"),
    (f"run {TODOS} python3 -u sync.py", 2, "after --"),
    (f"run {TODOS} --exec ./sync.sh", 2, "after --"),
    ("run -- cat app.db", 2, "source before --"),
    ("run app.db -- cat --table todos", 1, "move it before `--`"),
    (f"tail {TODOS} -- cat", 2, "only `kvwatch run`"),
    ("tail app.db -- --table todos", 2, "leave out the `--`"),
    ("migrate app.db alembic upgrade head", 2, "command comes last"),
    # SQL in --where
    (f"tail {TODOS} --where done = 0", 2, "remove its spaces"),
    (f"tail {TODOS} --where 'done=0 AND id=1'", 2, "no AND"),
    (f"tail {TODOS} --where 'id IN (1,2)'", 2, "no OR or IN"),
    (f"tail {TODOS} --where 'title IS NULL'", 2, "COLUMN=NULL"),
    (f"tail {TODOS} --where 'id>=2'", 2, "no `<`, `>`"),
    (f"tail {TODOS} --where \"title LIKE 'a%'\"", 2, "no LIKE"),
    (f"tail {TODOS} --where done==0", 2, "single `=`"),
    (f"tail {TODOS} --where dnoe=0", 1, "choose among id, title, done"),
    (f"tail {TODOS} --table users --where done=0", 1, "write todos.done"),
    (f"tail {TODOS} --where users.id=1", 1, "add --table users"),
    # Secrets
    (f"tail app.db --password {SECRET}", 2, "PGPASSWORD"),
    (f"serve {TODOS} --jwt-secret={SECRET}", 2, "--jwt-key-file"),
    (f"serve {TODOS} --listen 0 --token-file {SECRET * 5}", 1, "openssl rand"),
    (f"tail app.db --table {URL}", 1, "a URL is the source"),
    (f"tail {TODOS} --position {URL}", 1, "cannot create a file"),
    (f"tail 'host=127.0.0.1' password={SECRET}", 2, "connection string"),
]


class MistakesTest(CommandTest):
    def test_each_message_names_the_mistake(self):
        self.enterContext(contextlib.chdir(self.directory))
        self.sql("CREATE TABLE todos(id INTEGER PRIMARY KEY, title TEXT, done INTEGER)")
        self.copy(self.file, "app.db")
        for line, status, remedy in MISTAKES:
            with self.subTest(line):
                message = self.kvwatch(*shlex.split(line), status=status)
                self.assertIn(remedy, message)
                self.assertNotIn(SECRET, message)
                self.assertNotIn("as a value, use", message)
