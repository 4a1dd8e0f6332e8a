"""The command `kvwatch`, as a user runs it."""

import contextlib
import json
import os
import pty
import signal
import sqlite3
import subprocess

import httpx

from link import Link
from processes import KVWATCH, LIMIT, CommandTest, eventually, free_port


class PositionTest(CommandTest):
    def resume(self, *arguments):
        """Starts a `tail --position` into a pipe, and reads its first line."""
        tail = self.tail(*arguments)
        self.assertEqual(tail.json("type"), ("start",))
        return tail


class SqliteTest(PositionTest):
    def test_read_only_mode_writes_nothing(self):
        self.set("port", 2**53 + 1)
        before = self.file.read_bytes()
        tail = self.tail(self.file, "--table", "SETTINGS", "--state")
        tail.says("read-only mode.*kvwatch install '.*my app.db' --table settings")
        self.assertEqual([tail.json("type", "key", "row") for _ in range(3)], [
            ("reset", None, None), ("state", "settings/port", {"name": "port", "value": 2**53 + 1}), ("ready", None, None),
        ])
        self.assertIn("not installed", self.kvwatch("status", self.file))
        self.assertEqual((self.file.read_bytes(), os.listdir(self.directory)), (before, [self.file.name]))
        self.sql("DELETE FROM settings")
        self.assertEqual(tail.json("type", "revision", "key"), ("delete", "1", "settings/port"))
        tail.process.send_signal(signal.SIGINT)
        self.assertEqual(tail.wait(), 0)

    def test_mistakes_get_a_remedy_and_create_nothing(self):
        self.sql("CREATE TABLE notes(text)")
        other, position = self.directory / "other.txt", self.directory / "position"
        other.write_text("no database, " * 100)
        settings, nobody = [self.file, "--table", "settings"], f"127.0.0.1:{free_port()}"
        for remedy, *arguments in [
            *[("name an existing SQLite file", it, self.directory / "no.db") for it in ["tail", "install", "status", "remove"]],
            ("no regular file", "status", self.directory),
            ("no SQLite database", "install", other, "--table", "settings"),
            ("has notes, settings, users", "tail", self.file),
            ("has notes, settings, users", "install", self.file, "--table", "setting"),
            ("has notes, settings, users", "serve", self.file, "--table", "setting", "--listen", 0),
            ("INTEGER PRIMARY KEY", "install", self.file, "--table", "notes"),
            ("no column `nam`", "install", *settings, "--columns", "nam"),
            ("write TABLE/KEY", "tail", self.file, "--prefix", "set"),
            ("kvwatch install", "tail", *settings, "--position", position),
            ("name a new file", "tail", *settings, "--position", self.file),
            ("writable directory", "tail", *settings, "--position", position / "inner"),
            ("--table or --prefix", "serve", self.file),
            ("--token-file", "serve", *settings, "--listen", "0.0.0.0:0"),
            ("one word", "serve", *settings, "--token-file", other),
            *[("no origin", "serve", *settings, "--listen", 0, "--allow-origin", it) for it in ["a:3000", "http://a/app", "http://*.a"]],
            ("HOST:PORT", "serve", *settings, "--listen", "localhost"),
            ("etcd://HOST:PORT", "tail", f"redis://{nobody}"),
            ("check the address", "tail", f"etcd://{nobody}", "--position", position),
            ("ETCDCTL_CACERT", "tail", f"etcds://{nobody}"),
            ("start with etcds://", "tail", f"etcd://https://{nobody}"),
            (nobody, "tail", f"http://{nobody}", "--position", position),
        ]:
            with self.subTest(arguments):
                self.assertIn(remedy, self.kvwatch(*arguments, status=1))
                self.assertEqual(sorted(os.listdir(self.directory)), [self.file.name, other.name])

    def test_remove_undoes_install(self):
        schema = self.sql("SELECT sql FROM sqlite_master")
        self.kvwatch("install", self.file, "--table", "settings")
        self.kvwatch("install", self.file, "--table", "users", "--columns", "name")
        self.assertIn("users: logged, with the columns id, name\n", self.kvwatch("status", self.file))
        tail = self.tail(self.file)
        self.sql("INSERT INTO users VALUES(1, 'ann', 'secret')")
        self.assertEqual(tail.json("row"), ({"id": 1, "name": "ann"},))
        for tables in [["--forget-columns"], ["--table", "settings"]]:
            self.assertIn("stop it first", self.kvwatch("remove", self.file, *tables, status=1))
        self.assertEqual(tail.terminate(), 0)
        self.assertIn("still logged: users", self.kvwatch("remove", self.file, "--table", "settings"))
        # The read-only mode has no choice of columns.
        self.assertIn("leaves out", self.kvwatch("tail", self.file, "--table", "users", "--table", "settings", status=1))
        self.sql("DROP TRIGGER kvwatch_insert_users")
        self.assertIn("triggers are missing", self.kvwatch("status", self.file))
        self.assertIn("users: logged, with the columns id, name\n", self.kvwatch("install", self.file))
        self.kvwatch("remove", self.file, "--forget-columns")
        self.assertEqual((self.sql("SELECT sql FROM sqlite_master"), os.listdir(self.directory)), (schema, [self.file.name]))

    def test_position_resumes_after_signals_and_kills(self):
        self.kvwatch("install", self.file, "--table", "settings", "--table", "users")
        position = ["--position", self.directory / "position"]
        line = [self.file, "--table", "settings", *position]
        self.tail(*line).kill()
        for value in range(3):
            self.set("n", value)
            self.set("n", -value)
            tail = self.resume(*line)
            self.assertEqual([tail.json("row")[0]["value"] for _ in range(2)], [value, -value])
            self.assertEqual((tail.terminate(), tail.lines.qsize()), (0, 0))
        self.assertIn("belongs to other keys", self.kvwatch("tail", self.file, *position, status=1))

    def test_a_torn_line_swallows_no_change(self):
        self.kvwatch("install", self.file, "--table", "settings")
        line, audit = [self.file, "--position", self.directory / "position"], self.directory / "audit"
        self.tail(*line).terminate()
        expected = []
        for key, torn in [("a", b""), ("b", b'{"type":"put","key":"\xc3'), ("c", b"")]:
            self.set(key, 1)
            with audit.open("ab", buffering=0) as output:
                output.write(torn)
                tail = self.tail(*line, stdout=output)
            eventually(lambda: f"settings/{key}".encode() in audit.read_bytes())
            self.assertEqual(tail.terminate(), 0)
            expected += [torn, f"settings/{key}"] if torn else [f"settings/{key}"]
        lines = audit.read_bytes().splitlines()
        self.assertEqual([json.loads(it)["key"] if it.endswith(b"}") and it.isascii() else it for it in lines], expected)

    def test_position_refuses_to_skip_changes(self):
        self.kvwatch("install", self.file, "--table", "settings")
        position = self.directory / "position"
        line = [self.file, "--position", position]
        self.tail(*line).terminate()
        self.set("a", 1)
        for redirection in [">&-", ">/dev/null"]:
            tail = self.start("sh", "-c", f'exec "$@" {redirection}', "sh", KVWATCH, "tail", *line)
            self.assertNotIn("watching", tail.says(".*\n")[0])
            self.assertEqual(tail.wait(), 1)
            tail.says("a file or a pipe")
        tail = self.resume(*line)
        self.assertEqual((tail.json("key"), tail.terminate()), (("settings/a",), 0))
        position.write_text("")
        self.assertIn("delete it", self.kvwatch("tail", *line, status=1))

    def test_a_rename_reveals_no_further_columns(self):
        self.sql("INSERT INTO users VALUES(1, 'ann', 'secret')")
        self.kvwatch("install", self.file, "--table", "users", "--columns", "name")
        self.tail(self.file, "--table", "settings").terminate()
        for migration in ["ALTER TABLE users RENAME TO people", "CREATE TABLE users(id INTEGER PRIMARY KEY, name)"]:
            self.sql(migration)
            files = os.listdir(self.directory)
            for command, *flags in [("tail", "--state"), ("serve", "--listen", 0)]:
                refusal = self.kvwatch(command, self.file, "--table", "PEOPLE", *flags, status=1)
                self.assertIn("--table people --columns id,name", refusal)
            self.assertEqual(os.listdir(self.directory), files)
        self.sql("DROP TABLE users")
        self.sql("DROP TRIGGER kvwatch_insert_users")
        self.assertIn("perhaps renamed", self.kvwatch("tail", self.file, "--table", "people", status=1))
        self.kvwatch("install", self.file, "--table", "people", "--columns", "id,name")
        self.assertIn("users: forgot the choice of columns", self.kvwatch("remove", self.file, "--table", "users", "--forget-columns"))
        tail = self.tail(self.file, "--table", "people", "--state")
        self.assertEqual([tail.json("row")[0] for _ in range(2)], [None, {"id": 1, "name": "ann"}])

    def test_remove_keeps_hidden_columns_until_confirmed(self):
        self.sql("INSERT INTO users VALUES(1, 'ann', 'secret')")
        backup = self.directory / "backup"
        self.copy(self.file, backup)
        self.kvwatch("install", self.file, "--table", "settings")
        self.kvwatch("install", self.file, "--table", "users", "--columns", "name")
        read = ["tail", self.file, "--table", "users", "--once"]
        for tables in [[], ["--table", "USERS"], ["--table", "users", "--table", "settings"]]:
            self.assertRegex(self.kvwatch("remove", self.file, *tables, status=1), "`users`.*--forget-columns")
            self.assertNotIn("secret", self.kvwatch(*read))
        self.assertIn("settings: logged", self.kvwatch("status", self.file))
        # Only the file beside the database now has the choice.
        self.copy(backup, self.file)
        self.assertIn("--forget-columns", self.kvwatch("remove", self.file, status=1))
        self.kvwatch("remove", self.file, "--forget-columns")
        self.assertIn("secret", self.kvwatch(*read))

    def test_dropping_a_column_keeps_unread_changes(self):
        self.assertIn("install --columns", self.kvwatch("install", self.file, "--table", "users"))
        line = [self.file, "--position", self.directory / "position"]
        self.tail(*line).terminate()

        def drop_triggers():
            for (name,) in self.sql("SELECT name FROM sqlite_master WHERE type = 'trigger' AND name LIKE 'kvwatch%'"):
                self.sql(f'DROP TRIGGER "{name}"')

        def choose_columns():
            self.kvwatch("install", self.file, "--table", "users", "--columns", "id")

        for key, column, prepare in [(1, "password", drop_triggers), (3, "name", choose_columns)]:
            self.sql("INSERT INTO users(id) VALUES(?)", key)
            prepare()
            self.sql(f"ALTER TABLE users DROP COLUMN {column}")
            self.kvwatch("install", self.file)
            tail = self.resume(*line)
            self.assertEqual(tail.json("key"), (f"users/{key}",))
            self.assertIn("the schema", tail.json("reason")[0])
            self.sql("INSERT INTO users(id) VALUES(?)", key + 1)
            while tail.json("key") != (f"users/{key + 1}",):
                pass
            self.assertEqual(tail.terminate(), 0)
        self.assertRegex(self.kvwatch("remove", self.file, "--forget-columns"), "has not read\nusers: forgot the choice")

    def test_a_restore_brings_a_reset_and_the_state(self):
        self.kvwatch("install", self.file, "--table", "settings")
        self.set("kept", 1)
        self.copy(self.file, self.directory / "backup")
        tail = self.tail(self.file, "--state")
        self.set("lost", 1)
        self.assertEqual([tail.json("type")[0] for _ in range(4)], ["reset", "state", "ready", "put"])
        self.copy(self.directory / "backup", self.file)
        self.assertEqual([tail.json("type", "key") for _ in range(3)], [("reset", None), ("state", "settings/kept"), ("ready", None)])

    def test_waits_for_a_restore_into_an_empty_file(self):
        self.kvwatch("install", self.file, "--table", "settings")
        self.copy(self.file, self.directory / "backup")
        tail, server = self.tail(self.file), self.serve(self.file, "--table", "settings")
        for suffix in ["", "-wal", "-shm"]:
            self.file.with_name(self.file.name + suffix).unlink(missing_ok=True)
        self.file.touch()
        for command in [tail, server]:
            self.assertIn("stale", command.says(".*(no tables yet|name a table)")[0])
        self.copy(self.directory / "backup", self.file)
        self.assertEqual((tail.json("type"), server.terminate()), (("reset",), 0))

    def test_a_restore_reveals_no_further_columns(self):
        self.sql("INSERT INTO users VALUES(1, 'ann', 'secret')")
        self.copy(self.file, self.directory / "bare")
        self.kvwatch("install", self.file, "--table", "users")
        self.copy(self.file, self.directory / "backup")
        self.kvwatch("install", self.file, "--table", "users", "--columns", "name")
        tail = self.tail(self.file, "--state")
        self.copy(self.directory / "backup", self.file)
        self.assertEqual([tail.json("row")[0] for _ in range(6)], [None, {"id": 1, "name": "ann"}, None] * 2)
        self.assertEqual(tail.terminate(), 0)
        self.copy(self.directory / "bare", self.file)
        self.assertIn("the columns that `users` leaves out", self.kvwatch("tail", self.file, "--table", "users", status=1))
        self.assertIn("with the columns id, name", self.kvwatch("install", self.file, "--table", "users"))

    def test_a_start_recovers_from_a_killed_writer(self):
        self.sql("PRAGMA journal_mode = DELETE")
        crash = """import os, sqlite3, sys
sqlite3.connect(sys.argv[1]).executescript("PRAGMA cache_size = 1; BEGIN; INSERT INTO settings VALUES(1, zeroblob(1000000))") and os._exit(0)"""
        subprocess.run(["python3", "-c", crash, self.file], check=True)
        self.assertTrue(os.path.exists(f"{self.file}-journal"))
        self.assertIn("settings: logged", self.kvwatch("install", self.file, "--table", "settings"))

    def test_a_start_waits_for_a_lock(self):
        self.sql("PRAGMA journal_mode = DELETE")
        other = self.directory / "other.db"
        self.copy(self.file, other)
        spill = "PRAGMA cache_size = 1; BEGIN; INSERT INTO settings VALUES('big', zeroblob(1000000))"
        started = []
        for file, vfs, reason in [(self.file, "unix", "database is locked"), (other, "unix-dotfile", "other.db.lock")]:
            writer = sqlite3.connect(f"{file.as_uri()}?vfs={vfs}", uri=True, isolation_level=None)
            self.enterContext(contextlib.closing(writer)).executescript(spill)
            lines = [["tail", "--state"], ["serve", "--listen", 0]]
            commands = [self.start(KVWATCH, *line, file, "--table", "settings") for line in lines]
            started.append((writer, reason, *commands, self.start(KVWATCH, "install", file, "--table", "users")))
        for writer, reason, tail, server, install in started:
            for command in [tail, server]:
                command.says(f"waiting, because .*{reason}")
            self.assertEqual(install.wait(), 1)
            install.says(f"{reason}.*try again")
            writer.execute("COMMIT")
            self.assertEqual([tail.json("key")[0] for _ in range(3)], [None, "settings/big", None])
            self.assertIn("listening on", server.line())
            self.assertEqual(writer.execute("PRAGMA integrity_check").fetchall(), [("ok",)])

    def test_max_size_limits_the_read_only_mode(self):
        # Above the library's default, and without a primary key.
        self.sql("CREATE TABLE notes(text)")
        self.sql("INSERT INTO notes VALUES(zeroblob(26000000))")
        self.assertIn("raise --max-size", self.kvwatch("tail", self.file, "--table", "notes", "--max-size", "32MiB", status=1))
        tail = self.tail(self.file, "--table", "notes")
        self.sql("UPDATE notes SET text = 'short'")
        self.assertEqual(tail.json("key", "row"), ("notes/1", {"text": "short"}))

    def test_a_choice_ends_the_read_only_mode(self):
        self.sql("INSERT INTO users VALUES(1, 'ann', 'secret')")
        tail = self.tail(self.file, "--table", "users", "--state")
        self.kvwatch("install", self.file, "--table", "users", "--columns", "name")
        self.assertEqual([tail.json("row")[0] for _ in range(6)][3:], [None, {"id": 1, "name": "ann"}, None])

    def test_a_position_serves_one_command(self):
        self.kvwatch("install", self.file, "--table", "settings")
        line = [self.file, "--position", self.directory / "position"]
        first = self.resume(*line)
        for value in range(2):
            self.assertIn("another `kvwatch tail`", self.kvwatch("tail", *line, status=1))
            self.set("a", value)
            first.line()
        first.kill()
        self.tail(*line)

    def test_a_terminal_gets_no_control_characters(self):
        reader, writer = pty.openpty()
        self.addCleanup(os.close, writer)
        self.tail(self.file, "--prefix", "settings/a", stdout=writer)
        self.set("b", 1)
        self.set("a\x1b[2J", "\x9b世")
        with open(reader, encoding="utf-8") as terminal:
            expected = ["put", r"settings/a\u{1b}[2J", r'{"name":"a\u001b[2J","value":"\u{9b}世"}']
            self.assertEqual(terminal.readline().split()[1:], expected)

    def test_a_closed_pipe_ends_quietly_and_loses_nothing(self):
        self.kvwatch("install", self.file, "--table", "settings")
        line = [self.file, "--position", self.directory / "position"]
        reader, writer = os.pipe()
        tail = self.tail(*line, stdout=writer)
        os.close(reader)
        os.close(writer)
        self.set("a", 1)
        self.assertEqual((tail.wait(), tail.messages[1:]), (0, []))
        self.assertEqual(self.resume(*line).json("key"), ("settings/a",))


class ServeTest(PositionTest):
    def test_serves_only_named_tables_to_its_own_hosts(self):
        self.kvwatch("install", self.file, "--table", "settings", "--table", "users")
        self.sql("INSERT INTO users VALUES(1, 'ann', 'secret')")
        server = self.serve(self.file, "--table", "settings", "--allow-host", "app.example")
        self.assertEqual(httpx.get(f"{server.url}/v1/watch?prefix=users/").status_code, 403)
        for path in ["/", "/events", "/v1/watch"]:
            self.assertEqual(httpx.get(server.url + path, headers={"host": "other.example"}).status_code, 403)
        self.assertEqual(httpx.get(server.url, headers={"host": "app.example"}).status_code, 200)
        readers = [self.start("curl", "-sN", server.url + path) for path in ["/events", "/v1/watch?state=true"]]
        for name, reader in zip(["first", "second"], readers):
            received = ""
            while "event: ready" not in received:
                received += reader.line()
            self.sql("UPDATE users SET name = ?", name)
            self.set(name, 1)
            while f"settings/{name}" not in received:
                received += reader.line()
            self.assertNotIn("secret", received)
        self.assertEqual([server.terminate(), *(reader.wait() for reader in readers)], [0, 0, 0])

    def test_the_log_reveals_no_columns_that_were_left_out_later(self):
        self.kvwatch("install", self.file, "--table", "users")
        running = self.serve(self.file, "--table", "users")
        self.sql("INSERT INTO users VALUES(1, 'ann', 'secret')")

        def first(server, event, query=""):
            with httpx.stream("GET", f"{server.url}/v1/watch?{query}", timeout=LIMIT) as events:
                lines = events.iter_lines()
                next(line for line in lines if line == f"event: {event}")
                return json.loads(next(line for line in lines if line.startswith("data: ")).removeprefix("data: "))

        after = f"after={first(running, 'hello')['epoch']}-0"
        self.assertIn("secret", str(first(running, "changes", after)))
        self.kvwatch("install", self.file, "--table", "users", "--columns", "name")
        for server in [running, self.serve(self.file, "--table", "users")]:
            self.assertEqual(first(server, "lagged", after)["first"], "2")
            self.assertEqual(first(server, "changes", after)["changes"], [{"key": "users/1", "value": '{"id":1,"name":"ann"}'}])

    def test_only_allowed_origins_may_watch(self):
        token, allowed = self.directory / "token", "http://localhost:3000"
        token.write_text("secret")
        server = self.serve(self.file, "--table", "settings", "--token-file", token, "--allow-origin", "HTTP://localhost:3000/")

        def ask(method, origin, headers):
            with httpx.stream(method, f"{server.url}/v1/watch", headers={"origin": origin, **headers}, timeout=LIMIT) as response:
                return response.status_code, *(response.headers.get(f"access-control-allow-{it}") for it in ["origin", "headers"])

        preflight, login = {"access-control-request-headers": "authorization"}, {"authorization": "Bearer secret"}
        self.assertEqual(ask("OPTIONS", allowed, preflight), (204, allowed, "authorization"))
        self.assertEqual([ask("GET", allowed, it) for it in [login, {}]], [(200, allowed, None), (401, allowed, None)])
        for other in ["http://localhost:3001", "https://localhost:3000", "null"]:
            self.assertEqual([ask("OPTIONS", other, preflight), ask("GET", other, login)], [(403, None, None)] * 2)

    def test_the_page_resumes_only_within_one_run(self):
        self.kvwatch("install", self.file, "--table", "settings", "--table", "users")
        # While it runs, the epoch stays.
        self.tail(self.file)

        def until(server, last, field):
            with httpx.stream("GET", f"{server.url}/events", headers={"last-event-id": last}, timeout=LIMIT) as events:
                return next(line.removeprefix(field) for line in events.iter_lines() if line.startswith(field))

        last = until(self.serve(self.file, "--table", "settings"), "", "id: ")
        wider = self.serve(self.file, "--table", "settings", "--table", "users")
        self.assertEqual([until(wider, it, "event: ") for it in [last, f"{last}999"]], ["begin", "begin"])

    def test_fewer_permitted_keys_bring_a_reset(self):
        self.kvwatch("install", self.file, "--table", "settings", "--table", "users")
        cases = [([], ["reset", "put"]), (["--state"], ["reset", "state"]), (["--table", "settings"], ["put"])]
        wide = self.serve(self.file, "--table", "settings", "--table", "users")
        for nth in range(len(cases)):
            self.tail(wide.url, "--position", self.directory / str(nth)).terminate()
        self.set("unread", 1)
        narrow = self.serve(self.file, "--table", "settings")
        for nth, (flags, expected) in enumerate(cases):
            tail = self.resume(narrow.url, "--position", self.directory / str(nth), *flags)
            for kind in expected:
                self.assertEqual(tail.json("type"), (kind,))

    def test_followers_of_all_keys_outlast_a_narrower_server(self):
        self.sql("INSERT INTO users VALUES(1, 'ann', 'secret')")
        port = free_port()
        wide = self.serve(self.file, "--table", "settings", "--table", "users", port=port)
        relay, tail = self.serve(wide.url, "--prefix", ""), self.tail(wide.url)
        named = self.tail(wide.url, "--table", "users")
        wide.terminate()
        self.serve(self.file, "--table", "settings", port=port)
        self.assertEqual((tail.json("type"), named.wait()), (("reset",), 1))

        def status():
            with httpx.stream("GET", f"{relay.url}/v1/watch?prefix=users/&state=true", timeout=LIMIT) as response:
                return response.status_code

        eventually(lambda: status() == 403)

    def test_no_state_has_a_column_after_it_was_left_out(self):
        self.sql("PRAGMA journal_mode = DELETE")
        self.sql("INSERT INTO users VALUES(1, 'ann', 'secret')")
        self.kvwatch("install", self.file, "--table", "users")
        server = self.serve(self.file, "--table", "users")
        # A migration follows the choice at once, so the server cannot read it from the database.
        self.kvwatch("install", self.file, "--table", "users", "--columns", "name")
        with self.connect() as migration:
            migration.execute("BEGIN EXCLUSIVE")
            client = self.start("curl", "-sN", f"{server.url}/v1/watch?state=true")
            server.says("opening it again")
        while "entries" not in (line := client.line()):
            pass
        self.assertNotIn("secret", line)

    def test_only_scripts_ignore_a_foreign_origin(self):
        url, origin = self.serve(self.file, "--table", "settings").url, {"origin": "http://dash.team.test"}
        for path, status in [("/page.js", 200), ("/table.js", 200), ("/v1/kvwatch.js", 200), ("/v1/watch", 403), ("/events", 403)]:
            self.assertEqual(httpx.get(url + path, headers=origin).status_code, status, path)

    def test_a_relay_needs_the_token_and_resumes(self):
        self.kvwatch("install", self.file, "--table", "settings")
        token, env = self.directory / "token", {"KVWATCH_TOKEN": "s3:cret"}
        token.write_bytes("\ufeffs3:cret\r\n".encode())
        server = self.serve(self.file, "--table", "settings", "--token-file", token)
        for path in ["/", "/events", "/v1/watch"]:
            for headers in [{}, {"authorization": "Bearer s3"}]:
                self.assertEqual(httpx.get(server.url + path, headers=headers).status_code, 401)
        self.assertEqual(httpx.get(server.url, auth=("", "s3:cret")).status_code, 200)
        self.assertIn("KVWATCH_TOKEN", self.kvwatch("tail", server.url, status=1))
        self.set("a", 1)
        direct = self.tail(server.url, "--state", env=env)
        self.assertIn(("settings/a",), [direct.json("key") for _ in range(3)])
        relay = self.serve(server.url, "--table", "settings", env=env)
        line = [relay.url, "--table", "settings", "--position", self.directory / "position"]
        self.assertEqual(self.tail(*line).terminate(), 0)
        page = self.start("curl", "-sN", f"{relay.url}/events")
        while page.line() != "event: ready\n":
            pass
        self.set("b", 2**63 - 1)
        while "settings/b" not in page.line():
            pass
        self.assertEqual(self.resume(*line).json("row"), ({"name": "b", "value": 2**63 - 1},))


class EtcdTest(PositionTest):
    def certificate(self, name):
        """Returns the files of a self-signed certificate and its key."""
        files = self.directory / f"{name}.pem", self.directory / f"{name}.key"
        line = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name}"
        extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        subprocess.run([*line.split(), *extensions.split(), "-out", files[0], "-keyout", files[1]], check=True, capture_output=True)
        return files

    def test_logs_in_with_and_without_tls(self):
        (server, server_key), (client, client_key), tls_port = self.certificate("server"), self.certificate("client"), free_port()
        flags = ["--cert-file", server, "--key-file", server_key, "--trusted-ca-file", client, "--client-cert-auth"]
        port, etcdctl = self.etcd(*flags, tls_port=tls_port)
        for line in ["put app/a 1", "user add root:root", "user grant-role root root", "user add ann:se:cret", "role add app",
                     "role grant-permission app --prefix read app/", "user grant-role ann app", "auth enable"]:
            etcdctl(*line.split())
        plain, secure = f"etcd://127.0.0.1:{port}", f"etcds://127.0.0.1:{tls_port}"
        login = {"ETCDCTL_USER": "ann:se:cret", "ETCDCTL_PASSWORD": ""}
        tls = login | {"ETCDCTL_CACERT": server, "ETCDCTL_CERT": client, "ETCDCTL_KEY": client_key}
        for source, env in [(plain, login), (plain, {"ETCDCTL_USER": "ann", "ETCDCTL_PASSWORD": "se:cret"}), (secure, tls)]:
            tail = self.tail(source, "--prefix", "app/", "--state", env=env)
            self.assertEqual([tail.json("key")[0] for _ in range(3)], [None, "app/a", None])
        etcdctl("--user", "root:root", "put", "app/b", "2")
        self.assertEqual(tail.json("key"), ("app/b",))
        for remedy, source, prefix, env in [
            ("set ETCDCTL_USER", plain, "app/", {}),
            ("authentication failed", plain, "app/", {"ETCDCTL_USER": "ann:wrong"}),
            ("permission denied", plain, "ap", login),
            ("UnknownIssuer.*ETCDCTL_CACERT", secure, "app/", tls | {"ETCDCTL_CACERT": client}),
            ("certificates in.*ETCDCTL_CERT", secure, "app/", tls | {"ETCDCTL_CERT": ""}),
        ]:
            refused = self.start(KVWATCH, "tail", source, "--prefix", prefix, env=env)
            self.assertEqual((refused.wait(), refused.lines.qsize()), (1, 0))
            refused.says(remedy)

    def slow_etcd(self):
        """Returns a link to etcd, and a function that writes a backlog which needs 10 seconds on that link."""
        port, etcdctl = self.etcd()
        etcdctl("put", "app/first", "1")
        link = Link(f"127.0.0.1:{port}")
        self.addCleanup(link.stop)

        def write_backlog():
            for number in range(20):
                etcdctl("put", f"app/{number}", input=b"v" * 100_000)
            # An old etcd never reports this revision to a watch of the prefix.
            etcdctl("put", "other", "1")
            link.rate = 200_000

        return link, write_backlog

    def test_is_stale_while_a_backlog_arrives(self):
        link, write_backlog = self.slow_etcd()
        tail = self.tail(f"etcd://{link.address}", "--prefix", "app/", "--stale-after", "5s")
        link.cut()
        write_backlog()
        link.mend()
        tail.says("behind its store")
        self.assertEqual(tail.lines.qsize(), 0)
        self.assertEqual([tail.json("key")[0] for _ in range(20)], [f"app/{number}" for number in range(20)])
        tail.says("(?s)behind its store.*live again")

    def test_once_waits_for_a_slow_backlog(self):
        link, write_backlog = self.slow_etcd()
        line = [KVWATCH, "tail", f"etcd://{link.address}", "--prefix", "app/", "--once", "--position", self.directory / "position"]
        subprocess.run(line, check=True, capture_output=True, timeout=LIMIT)
        write_backlog()
        printed = subprocess.run(line, check=True, capture_output=True, timeout=LIMIT).stdout
        self.assertEqual(printed.count(b'"type":"put"'), 20)

    def test_once_fails_if_its_backlog_never_arrives(self):
        link, write_backlog = self.slow_etcd()
        line = [KVWATCH, "tail", f"etcd://{link.address}", "--prefix", "app/", "--once", "--position", self.directory / "position"]
        subprocess.run(line, check=True, capture_output=True, timeout=LIMIT)
        write_backlog()
        received = link.received
        tail = self.start(*line)
        # Each connection ends after half of the backlog.
        for _ in range(10):
            eventually(lambda limit=received + 1_200_000: link.received > limit or tail.process.poll() is not None)
            link.cut()
            received = link.received
            link.mend()
        self.assertEqual(tail.process.poll(), 1)
        tail.says("the backlog is incomplete")

    def test_follows_and_serves_a_real_etcd(self):
        port, etcdctl = self.etcd()
        etcdctl("put", "app/a", "1")
        keys = [f"etcd://127.0.0.1:{port}", "--prefix", "app/", "--prefix", "api/"]
        line = [*keys, "--state", "--position", self.directory / "position"]
        tail = self.resume(*line)
        self.assertEqual([tail.json("type", "value") for _ in range(3)], [("reset", None), ("state", "1"), ("ready", None)])
        self.assertEqual(tail.terminate(), 0)
        etcdctl("put", "apt/other", "1")
        etcdctl("put", b"api/\xff", b"\x80")
        etcdctl("del", "app/a")
        tail = self.resume(*line)
        self.assertEqual(json.loads(tail.line()), {"type": "put", "revision": "4", "key64": "YXBpL/8=", "value64": "gA=="})
        self.assertEqual(tail.json("type", "key"), ("delete", "app/a"))
        relay = self.serve(self.serve(*keys).url, "--prefix", "")
        tail = self.tail(relay.url, "--state")
        self.assertEqual([tail.json("key64")[0] for _ in range(3)], [None, "YXBpL/8=", None])
