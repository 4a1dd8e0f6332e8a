"""The recipes of docs/command/cli.md, as printed. Each test has a bad day, and compares the result with the store."""

import contextlib
import functools
import http.server
import itertools
import json
import os
import re
import shutil
import sys
import threading
import urllib.request
from pathlib import Path

from manual.pages import ROOT, Block, parse
from processes import PROGRAMS, CommandTest, eventually
from slots import SlotTest

PAGE = (ROOT / "docs/command/cli.md").read_text()
BLOCKS = [step for step in parse(PAGE) if isinstance(step, Block)]
# A float cannot tell this number from the next.
LARGE = 2**53
WEBHOOK = "refused.jsonl -- ./webhook "
COPY = "--position copy.json"
CRON = "--quiet -- ./webhook "
REPLAY = "replay.py refused.jsonl"


def printed(containing):
    """Returns the page's only command that contains this text."""
    (command,) = {line.removeprefix("$ ") for block in BLOCKS for line in block.text.splitlines() if containing in line}
    return command.replace("127.0.0.1:9464", "127.0.0.1:0")


def save(name, text):
    Path(name).write_text(text)
    Path(name).chmod(0o755)


def decode(text):
    return [json.loads(line) for line in text.splitlines()]


def copy_from(lines):
    rows = {}
    for line in lines:
        if line["type"] == "reset":
            rows.clear()
        elif line["type"] == "delete":
            rows.pop(line["key"], None)
        elif "row" in line:
            rows[line["key"]] = tuple(line["row"].values())
    return sorted(rows.values())


def without_repeats(source, lines):
    """Returns the lines that a service accepts if it obeys the page's idempotency key for this source."""
    cell = re.search(rf"(?m)^\| .*{source}.* \| (.*) \|$", PAGE)[1]
    fields = [field.split(".") for field in re.findall(r"`(.*?)`", cell)]
    accepted = {}
    for line in lines:
        accepted.setdefault(tuple(functools.reduce(dict.get, field, line) for field in fields), line)
    return list(accepted.values())


class RecipeTest(CommandTest):
    """A directory with the page's files, and a plain `shop.db` with the table `orders`."""

    def setUp(self):
        super().setUp()
        self.enterContext(contextlib.chdir(self.directory))
        self.env = {"PATH": f"{self.directory}:{PROGRAMS}:{Path(sys.executable).parent}:{os.environ['PATH']}", "no_proxy": "*"}
        for block in BLOCKS:
            if "file" in block.marks:
                save(block.marks["file"], re.sub(r"/etc/nginx|/srv|/usr/local/bin", str(self.directory), block.text))
        self.create("shop.db", "orders(id INTEGER PRIMARY KEY, item, count)")

    def recipe(self, containing):
        """Runs the commands that precede this one in its block, and returns it."""
        (block,) = [block.text for block in BLOCKS if containing in block.text]
        for line in itertools.takewhile(lambda line: containing not in line, block.splitlines()):
            self.finish(line)
        return printed(containing)

    def create(self, file, table):
        self.file = self.directory / file
        self.sql("PRAGMA journal_mode = WAL")
        self.sql(f"CREATE TABLE {table}")

    def shell(self, command):
        return self.start("sh", "-c", f"exec {command}", env=self.env)

    def follow(self, command):
        run = self.shell(command)
        run.says("watching")
        return run

    def finish(self, command, status=0):
        process = self.shell(command)
        self.assertEqual(process.wait(), status, process.messages)
        return "".join(process.lines.queue)

    def catch_up(self, command):
        return self.finish(command.replace(" -- ", " --once -- "))

    def order(self, *items):
        self.sql("INSERT INTO orders(item, count) SELECT value, 1 FROM json_each(?)", json.dumps(items))


class ConfigurationTest(RecipeTest):
    def test_reload_survives_an_outage_and_a_kill(self):
        self.create("app.db", "settings(name TEXT PRIMARY KEY, value)")
        save("reload.sh", "#!/bin/sh -e\ntest -e up\nsqlite3 app.db 'SELECT group_concat(name || value) FROM settings'")
        command = printed("app.db --table settings -- ./reload.sh")

        def await_settings(run):
            [(expected,)] = self.sql("SELECT group_concat(name || value) FROM settings")
            eventually(lambda: run.line().strip() == expected)

        run = self.follow(command)
        self.sql("INSERT INTO settings VALUES('a', 1), ('b', 2)")
        run.says("trying again")
        Path("up").touch()
        await_settings(run)
        run.kill()
        self.sql("DELETE FROM settings WHERE name = 'a'")
        run = self.follow(command)
        await_settings(run)
        self.sql("UPDATE settings SET value = 3")
        await_settings(run)

    def prepare_nginx(self):
        """The real nginx checks the file. A reload prints it, and the file `crash` kills the script during a check."""
        paths = "".join(f"{name}_temp_path temp;" for name in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
        save("nginx.conf", f"pid pid; events {{}} http {{ access_log off; {paths} upstream app {{ include upstreams.inc; }} }}")
        save("upstreams.inc", re.search(r"with the line `(.*?)`", PAGE)[1])
        save("nginx", f"""#!/bin/sh
            [ $1 = -t ] || exec paste -s upstreams.inc
            if [ -e crash ]; then rm crash; kill -9 $PPID; exit; fi
            exec {shutil.which("nginx") or "/usr/sbin/nginx"} -t -e stderr -p . -c nginx.conf
        """)

    def create_backends(self):
        self.create("app.db", "backends(address TEXT PRIMARY KEY)")
        self.sql("INSERT INTO backends VALUES('127.0.0.1:1'), ('127.0.0.1:2')")

    def servers(self):
        return [f"server {address};" for (address,) in self.sql("SELECT address FROM backends ORDER BY 1")]

    def await_reload(self, run):
        eventually(lambda: run.line().strip().split("\t") == self.servers())

    def test_killed_script_keeps_the_last_good_upstreams(self):
        self.prepare_nginx()
        self.create_backends()
        command = printed("-- ./upstreams.sh").replace(" -- ", " --once -- ")
        self.finish(command)
        good = self.servers()
        for mistake in ["INSERT INTO backends VALUES('127.0.0.1:3 nonsense')", "DELETE FROM backends"]:
            self.sql(mistake)
            Path("crash").touch()
            self.finish(command, status=137)
            self.assertEqual(self.finish(command, status=1), "")
            self.assertEqual(Path("upstreams.inc").read_text().splitlines(), good)
        self.sql("INSERT INTO backends VALUES('127.0.0.1:4')")
        self.await_reload(self.follow(printed("-- ./upstreams.sh")))

    def test_service_survives_late_database_and_kill(self):
        self.prepare_nginx()
        command = re.search(r"ExecStart=\S*/(kvwatch .*)", Path("upstreams.service").read_text().replace("\\\n", ""))[1]
        run = self.shell(command)
        run.says("waiting")
        self.create_backends()
        self.await_reload(run)
        self.sql("UPDATE backends SET address = address || '0'")
        self.await_reload(run)
        run.kill()
        self.sql("DELETE FROM backends WHERE address LIKE '%:10'")
        self.await_reload(self.follow(command))


class ChangesTest(RecipeTest):
    def test_passwords_stay_out_of_the_log(self):
        self.sql("CREATE TABLE users(id INTEGER PRIMARY KEY, name, email, password)")
        self.finish(self.recipe("--columns name,email"))
        tail = "kvwatch tail shop.db --table users --prev --position users.json --once"
        self.finish(tail)
        self.sql("INSERT INTO users VALUES(1, 'ann', 'a@', 'secret'), (2, 'bob', 'b@', 'secret')")
        self.sql("UPDATE users SET name = upper(name), password = 'new secret'")
        self.sql("DELETE FROM users WHERE id = 2")
        self.assertEqual(copy_from(decode(self.finish(tail))), self.sql("SELECT id, name, email FROM users"))
        self.sql("ALTER TABLE users ADD token DEFAULT 'secret'")
        self.finish(tail)
        self.sql("UPDATE users SET name = 'eve'")
        tables = self.sql("SELECT name FROM sqlite_schema WHERE type = 'table' AND name != 'users'")
        log = str([self.sql(f"SELECT * FROM {table}") for (table,) in tables])
        self.assertIn("BOB", log)
        self.assertNotIn("secret", log + self.finish(tail))

    def test_prev_identifies_updates_that_change_nothing(self):
        command = self.recipe("python3 kinds.py")
        self.follow(command).kill()
        history = [
            ("insert", f"INSERT INTO orders VALUES(1, 'tea', {LARGE})"),
            ("unchanged", "UPDATE orders SET item = 'tea'"),
            ("update", "UPDATE orders SET count = count + 1"),
            ("update", "INSERT INTO orders(id) VALUES(1) ON CONFLICT DO UPDATE SET item = NULL"),
            ("unchanged", "UPDATE orders SET item = NULL"),
            ("insert", "REPLACE INTO orders VALUES(1, 'jam', 1)"),
            ("delete", "DELETE FROM orders"),
        ]
        for _, statement in history:
            self.sql(statement)
        run = self.follow(command)
        self.assertEqual([run.line() for _ in history], [f"{kind} orders/1\n" for kind, _ in history])

    def test_totals_survive_updates_repeats_and_a_restore(self):
        command = self.recipe("python3 worker.py")

        def check():
            self.catch_up(command)
            with self.connect("sales.db") as sales:
                totals = dict(sales.execute("SELECT * FROM sold WHERE count != 0"))
            self.assertEqual(totals, dict(self.sql("SELECT item, sum(count) FROM orders GROUP BY item")))

        self.order("tea", "tea", "jam")
        check()
        self.copy(self.file, "backup")
        for statement in [
            "UPDATE orders SET count = count",
            "UPDATE orders SET item = 'jam', count = 5 WHERE id = 1",
            "UPDATE orders SET id = 9 WHERE id = 1",
            "DELETE FROM orders WHERE id = 2",
            "INSERT INTO orders VALUES(10, 'jam', NULL)",
            "INSERT OR REPLACE INTO orders VALUES(9, 'jam', 3)",
            "INSERT OR REPLACE INTO orders VALUES(3, 'rum', 4)",
            "UPDATE OR REPLACE orders SET id = 3 WHERE id = 9",
            "ALTER TABLE orders ADD note",
        ]:
            self.sql(statement)
            shutil.copy("worker.json", "earlier.json")
            check()
            # A crash after the worker's commit leaves the earlier position.
            shutil.copy("earlier.json", "worker.json")
            check()
        self.copy("backup", self.file)
        check()
        self.order("tea")
        check()

    def test_totals_refuse_a_database_without_their_shares(self):
        command = self.recipe("python3 worker.py").replace(" -- ", " --once -- ")
        self.order("tea")
        self.finish(command)
        with self.connect("sales.db") as sales:
            sales.executescript("DROP VIEW sold; DROP TABLE shares; CREATE TABLE sold(item PRIMARY KEY, count)")
        self.order("tea")
        self.finish(command, status=1)
        Path("worker.json").unlink()
        self.finish(command, status=1)
        with self.connect("sales.db") as sales:
            sales.execute("DROP TABLE sold")
        self.finish(command)
        with self.connect("sales.db") as sales:
            self.assertEqual(dict(sales.execute("SELECT * FROM sold")), {"tea": 2})

    def test_totals_survive_displaced_rows_and_split_transactions(self):
        self.sql("CREATE UNIQUE INDEX one_per_count ON orders(count)")
        command = self.recipe("python3 worker.py").replace(" -- ", " --max-rows 1 -- ")
        self.catch_up(command)
        self.sql("INSERT INTO orders VALUES(1, 'tea', 2), (2, 'jam', 3), (3, NULL, 4), (4, NULL, 5)")
        self.sql("INSERT OR REPLACE INTO orders VALUES(5, 'jam', 2)")
        self.catch_up(command)
        with self.connect("sales.db") as sales:
            self.assertEqual(dict(sales.execute("SELECT * FROM sold")), dict(self.sql("SELECT item, sum(count) FROM orders GROUP BY item")))

    def test_index_survives_a_kill_and_a_rebuild(self):
        self.create("blog.db", "posts(id INTEGER PRIMARY KEY, title)")
        self.sql("INSERT INTO posts VALUES(1, 'a'), (2, 'b'), (3, 'c')")
        command = printed("--position index.json")
        output = self.finish(command)
        self.copy(self.file, "backup")
        self.sql("REPLACE INTO posts VALUES(1, 'undone'), (4, 'undone')")
        self.sql("DELETE FROM posts WHERE id = 2")
        output += self.finish(command.replace("-- cat", "-- sh -c 'cat; kill -9 $PPID'"), status=-9)
        self.assertIn("undone", output)
        self.copy("backup", self.file)
        output += self.finish(command)
        self.assertEqual(copy_from(decode(output)), self.sql("SELECT * FROM posts"))
        Path("index.json").unlink()
        self.assertEqual(copy_from(decode(self.finish(command))), self.sql("SELECT * FROM posts"))


class ServiceTest(RecipeTest):
    """`self.respond` chooses the status of each request. `self.accepted` has the requests that got 200."""

    def setUp(self):
        super().setUp()
        self.accepted = []
        self.respond = lambda _lines: 200
        self.parsers = {"application/x-ndjson": decode}
        test = self

        class Service(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                body = self.rfile.read(int(self.headers["Content-Length"]))
                # Like Express, the service ignores a body of another type.
                parser = test.parsers.get(self.headers["Content-Type"])
                lines = parser(body) if parser else []
                status = test.respond(lines)
                if status == 200:
                    test.accepted.append(lines)
                self.send_response(status)
                self.end_headers()
                self.wfile.write(b"a reply")

        server = self.enterContext(http.server.HTTPServer(("127.0.0.1", 0), Service))
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        self.addCleanup(server.shutdown)
        self.env["WEBHOOK_URL"] = f"http://127.0.0.1:{server.server_port}"
        self.letters = Path("refused.jsonl")

    def received(self):
        return [line for request in self.accepted for line in request]

    def assert_copied(self):
        self.assertEqual(copy_from(self.received()), self.sql("SELECT * FROM orders"))

    def script(self, *statuses):
        remaining = iter(statuses)
        self.respond = lambda _lines: next(remaining, 200)

    def kill_during_request(self, command):
        """The service accepts the command's first request, but the command dies before the response."""
        started = []

        def respond(_lines):
            process = eventually(lambda: started)[0].process
            process.kill()
            process.wait()
            return 200

        self.respond = respond
        started.append(self.shell(command))
        self.assertEqual(started[0].wait(), -9)
        self.script()

    def set_aside(self, flags=""):
        self.respond = lambda lines: 422 if any("key" in line for line in lines) else 200
        self.catch_up(printed(WEBHOOK).replace(" -- ", f" {flags} -- "))
        self.accepted.clear()
        return decode(self.letters.read_text())


class PlainDatabaseTest(ServiceTest):
    """Each recipe by itself, as a reader meets it."""

    def assert_resumes(self, containing):
        command = self.recipe(containing).replace(" --once ", " ")
        self.catch_up(command)
        self.order("tea", "jam")
        self.sql("DELETE FROM orders WHERE id = 1")
        self.catch_up(command)
        self.assertEqual([line["type"] for line in self.received()], ["put", "put", "delete"])

    def test_job_starts_at_the_present_on_purpose(self):
        command = self.recipe(CRON)
        self.order("old")
        self.finish(self.recipe("--once --position hook.json"))
        self.order("tea")
        self.finish(command)
        self.assertEqual([line["row"]["item"] for line in self.received()], ["tea"])
        Path("hook.json").unlink()
        self.order("missed")
        self.finish(command)
        self.assertEqual([line["type"] for line in self.received()], ["put", "reset"])

    def test_events_resume(self):
        self.assert_resumes(WEBHOOK)

    def test_cron_resumes(self):
        self.assert_resumes(CRON)

    def test_json_document_resumes(self):
        self.parsers = {"application/json": json.loads}
        self.assert_resumes("-- ./webhook-json")

    def rebuild(self):
        with self.connect() as db:
            db.executescript("""BEGIN IMMEDIATE; CREATE TABLE new(id INTEGER PRIMARY KEY, item, count); INSERT INTO new SELECT * FROM orders;
                DROP TABLE orders; ALTER TABLE new RENAME TO orders; INSERT INTO orders(item) VALUES('unseen'); COMMIT""")

    def test_rebuilt_table_shows_in_the_metrics(self):
        command = self.recipe(WEBHOOK)
        self.catch_up(command)
        for is_running in [False, True]:
            if not is_running:
                self.rebuild()
            run = self.shell(command)
            address = run.says(r"listening on (http://127.0.0.1:\d+)")[1]

            def resets(address=address):
                with urllib.request.urlopen(f"{address}/metrics") as response:
                    return int(re.search(r"(?m)^kvwatch_run_resets_total (\d+)", response.read().decode())[1])

            run.says("watching")
            if is_running:
                self.assertEqual(resets(), 0)
                self.rebuild()
            eventually(lambda: resets() > 0)
            run.terminate()
            self.catch_up(command)

    def test_copy_survives_a_kill_and_a_rebuilt_table(self):
        self.order("old", "gone")
        command = self.recipe(COPY)
        self.kill_during_request(command)
        self.sql("DELETE FROM orders WHERE item = 'gone'")
        self.follow(command)
        self.rebuild()
        self.sql("UPDATE orders SET count = 2")
        eventually(lambda: copy_from(self.received()) == self.sql("SELECT * FROM orders"))


class WebhookTest(ServiceTest):
    def setUp(self):
        super().setUp()
        self.catch_up(self.recipe(WEBHOOK))

    def test_webhook_survives_a_kill_and_an_outage(self):
        self.order("tea", "jam")
        self.kill_during_request(printed(WEBHOOK))
        self.sql("UPDATE orders SET count = 2")
        self.sql("DELETE FROM orders WHERE id = 1")
        self.script(503, 401)
        self.follow(printed(WEBHOOK))
        eventually(lambda: self.received()[-1]["type"] == "delete")
        self.assert_copied()
        self.assertEqual(self.letters.read_text(), "")

    def test_webhook_survives_an_added_column(self):
        self.follow(printed(WEBHOOK))
        with self.connect() as db:
            db.executescript("BEGIN IMMEDIATE; ALTER TABLE orders ADD note; INSERT INTO orders VALUES(1, 'tea', 2, 'hot'); COMMIT")
        eventually(lambda: any(line["type"] == "reset" for line in self.received()))
        self.assertEqual([line.get("row") for line in self.received()], [{"id": 1, "item": "tea", "count": 2}, None])

    def test_backfill_gives_the_webhook_only_real_changes(self):
        self.order("tea", "rum")
        self.follow(printed(WEBHOOK))
        eventually(lambda: len(self.received()) == 2)
        with self.connect() as db:
            db.executescript("""BEGIN IMMEDIATE; ALTER TABLE orders ADD note; UPDATE orders SET note = item;
                UPDATE orders SET count = 9 WHERE id = 2; COMMIT""")
        eventually(lambda: any(line["type"] == "reset" for line in self.received()))
        self.assertEqual([line.get("row") for line in self.received()[2:]], [{"id": 2, "item": "rum", "count": 9}, None])

    def test_backfill_may_undo_its_own_trigger(self):
        with self.connect() as db:
            db.execute("CREATE TRIGGER early BEFORE UPDATE OF item ON orders BEGIN UPDATE orders SET count = 9; END")
        self.kvwatch("install", self.file)
        self.follow(printed(WEBHOOK))
        with self.connect() as db:
            db.execute("INSERT INTO orders VALUES(1, 'tea', 2)")
        eventually(lambda: any("row" in line for line in self.received()))
        with self.connect() as db:
            db.executescript("BEGIN IMMEDIATE; ALTER TABLE orders ADD note; UPDATE orders SET item = 'tea', count = 2; COMMIT")
        eventually(lambda: self.received()[-1]["type"] == "reset")
        self.assertEqual(self.received()[-2]["row"]["count"], 2)

    def test_idempotency_key_of_inserts_survives_a_kill(self):
        self.order("tea", "tea")
        self.kill_during_request(printed(WEBHOOK))
        self.order("tea")
        self.finish(printed(CRON))
        self.assertEqual(len(self.received()), 5)
        lines = without_repeats("only inserts", self.received())
        self.assertEqual([(line["row"]["id"],) for line in lines], self.sql("SELECT id FROM orders"))

    def test_outbox_keeps_merged_commits_apart(self):
        self.sql("CREATE TABLE outbox(id PRIMARY KEY, event)")
        self.finish("kvwatch install shop.db --table outbox")
        command = printed(CRON).replace("orders", "outbox").replace("hook.json", "outbox.json")
        self.order("tea")
        self.finish(printed("--once --position hook.json").replace("orders", "outbox").replace("hook.json", "outbox.json"))
        events = ["UPDATE orders SET item = 'paid'", "UPDATE orders SET item = 'shipped'", "DELETE FROM orders"]
        for event in events:
            with self.connect() as db:
                db.executescript(f"BEGIN; {event}")
                db.execute("INSERT INTO outbox VALUES(hex(randomblob(16)), ?)", [event])
                db.commit()
        self.kill_during_request(command)
        self.finish(command)
        self.assertEqual([line["row"]["event"] for line in without_repeats("an outbox", self.received())], events)
        # As the page warns, revision and key would drop two of these changes.
        self.finish(printed(CRON))
        self.assertEqual(len(without_repeats("only inserts", self.received()[-3:])), 1)

    def test_cron_gets_past_a_rate_limit(self):
        for _ in range(12):
            self.order(*range(500))
        self.script(401)
        self.finish(printed(CRON), status=75)
        self.script(*[200, 200, 200, 200, 200, 429] * 2)
        self.finish(printed(CRON))
        self.assertEqual(len(self.accepted), 12)
        self.assert_copied()

    def test_tail_saves_the_rows_behind_a_crash(self):
        shutil.copy("webhook", "post")
        save("webhook", '#!/bin/sh\ncat > input\ngrep -q bad input && exit 1\nexec ./post "$@" < input\n')
        self.order("tea", "bad", "jam")
        self.sql("UPDATE orders SET item = 'good' WHERE item = 'bad'")
        self.finish(printed(CRON), status=1)
        self.assertEqual(self.letters.read_text(), "")

        self.finish(re.search(r"`(kvwatch tail [^`]* > saved\.jsonl)`", PAGE)[1])
        # The job is unblocked, but it has skipped the good rows too.
        self.finish(printed(CRON))
        self.assertEqual(self.received(), [])

        saved = Path("saved.jsonl").read_text().splitlines(keepends=True)
        self.assertEqual([line["row"]["item"] for line in decode("".join(saved))], ["tea", "bad", "jam", "good"])
        Path("saved.jsonl").write_text("".join(line for line in saved if "bad" not in line))
        self.finish('./webhook "$WEBHOOK_URL" < saved.jsonl')
        self.order("rum")
        self.finish(printed(CRON))
        self.assert_copied()

    def test_json_document_has_every_change(self):
        self.parsers = {"application/json": json.loads}
        self.order("gone", LARGE + 1, 'a\n"b"\\n %s é', "bad")
        self.sql("UPDATE orders SET count = 2 WHERE id = 2")
        self.sql("DELETE FROM orders WHERE id = 1")
        self.respond = lambda lines: 422 if "bad" in str(lines) else 200
        self.catch_up(printed("-- ./webhook-json"))
        self.assertEqual(copy_from(self.received()), self.sql("SELECT * FROM orders WHERE item != 'bad'"))
        self.script()
        self.finish(printed(REPLAY).replace("webhook", "webhook-json"))
        self.assert_copied()

    def test_replay_keeps_failed_letters_in_order(self):
        self.order("bad", "tea", "unlucky", "jam")
        self.sql("UPDATE orders SET item = 'new' WHERE id < 3")
        self.sql("DELETE FROM orders WHERE id = 3")
        letters = self.set_aside()
        self.respond = lambda lines: 422 if "bad" in str(lines) else 401 if "unlucky" in str(lines) else 200
        status = self.shell(printed(REPLAY)).wait()
        kept = [letter for letter in letters if letter["key"] in ("orders/1", "orders/3")]
        self.assertEqual(self.received(), [letter for letter in letters if letter not in kept])
        self.assertEqual((status, decode(self.letters.read_text())), (1, kept))
        self.assertEqual(self.letters.stat().st_mode & 0o077, 0)
        self.script()
        self.finish(printed(REPLAY))
        self.assert_copied()
        self.assertEqual(self.letters.read_text(), "")

    def test_replay_sends_each_letter_with_its_commit(self):
        self.order("tea", "bad", "jam")
        letters = self.set_aside("--commits")
        self.respond = lambda lines: 413 if len(lines) > 2 or "bad" in str(lines) else 200
        self.shell(printed(REPLAY)).wait()
        self.assertEqual(self.accepted, [letters[:2], letters[4:]])
        self.assertEqual(decode(self.letters.read_text()), letters[2:4])

    def test_killed_replay_keeps_all_letters(self):
        self.order("tea", "jam")
        letters = self.set_aside()
        self.kill_during_request(printed(REPLAY))
        self.assertEqual(decode(self.letters.read_text()), letters)
        self.finish(printed(REPLAY))
        self.assert_copied()

    def test_replay_keeps_a_letter_that_arrives_meanwhile(self):
        self.order("tea", "jam")
        self.set_aside()
        first, second = self.letters.read_text().splitlines(keepends=True)
        self.letters.write_text(first)

        def respond(_lines):
            with self.letters.open("a") as file:
                file.write(second)
            return 200

        self.respond = respond
        self.finish(printed(REPLAY))
        self.assertEqual(self.letters.read_text(), second)


class SlotKeyTest(SlotTest):
    def test_id_identifies_each_change_after_a_failure(self):
        self.install()
        self.execute("INSERT INTO events VALUES(1, 'paid'); UPDATE events SET body = 'shipped'; DELETE FROM events")
        run = self.consume("cat; exit 75", "--once")
        self.assertEqual(run.wait(), 75)
        eventually(lambda: not self.slot("active"))
        lines = decode("".join(run.lines.queue)) + self.drain()
        self.assertEqual(len(lines), 6)
        self.assertEqual([line.get("row", {}).get("body") for line in without_repeats("a slot", lines)], ["paid", "shipped", None])
