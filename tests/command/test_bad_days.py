"""Recipes of the guides, as printed, through kills, outages and full disks."""

import configparser
import contextlib
import http.client
import json
import os
import pathlib
import shlex
import subprocess
import time
import types

from manual.pages import commands, example
from processes import LIMIT, PROGRAMS, CommandTest, eventually, free_port
from slots import SlotTest
from users import sign

from server import Client


class RecipeTest(CommandTest):
    page = ""

    def setUp(self):
        super().setUp()
        self.enterContext(contextlib.chdir(self.directory))
        self.variables = {"PATH": f"{PROGRAMS}:{os.environ['PATH']}"}

    def printed(self, containing):
        """Returns the page's only command that contains this text."""
        block = example(self.page, containing)
        prompt = "$ " if block.startswith("$ ") else ""
        [text] = [command.text for command in commands(block, prompt) if containing in command.text]
        return text

    def shell(self, script, succeeds=True):
        done = subprocess.run(
            ["bash", "-c", script], env=os.environ | self.variables, capture_output=True, text=True, timeout=LIMIT, check=False
        )
        self.assertEqual(done.returncode == 0, succeeds, f"{script}: {done.stderr}")
        return done.stdout

    def background(self, command):
        return self.start("bash", "-c", f"exec {command}", env=self.variables)


def with_free_space(kibibytes, script):
    """Makes writes fail beyond this size of a file, as on a full disk."""
    return f"trap '' XFSZ; ulimit -f {kibibytes}; {script}"


class PostgresTest(RecipeTest, SlotTest):
    page = "docs/command/postgres.md"

    def setUp(self):
        super().setUp()
        self.variables["DATABASE_URL"] = self.url

    def test_outbox_sends_every_committed_event(self):
        self.shell(example(self.page, "CREATE TABLE outbox"))
        send = pathlib.Path("send")
        send.touch(0o755)
        job = self.printed("-- ./send")
        self.execute("INSERT INTO outbox(recipient) SELECT 'user' || i FROM generate_series(1, 20) i")
        expected = [f"mail {row['id']} goes to {row['recipient']}" for row in self.cluster.rows("TABLE outbox")]
        self.execute("BEGIN; INSERT INTO outbox(recipient) VALUES ('nobody'); ROLLBACK")
        self.execute("UPDATE outbox SET recipient = 'sent'; DELETE FROM outbox; TRUNCATE outbox")

        send.write_text("#!/bin/sh\ncat > /dev/null; kill -9 $PPID")
        self.shell(job, succeeds=False)
        send.write_text(example(self.page, "select(.insert)"))
        self.cluster.control("stop", "--mode=immediate")
        self.shell(job, succeeds=False)
        self.cluster.start()
        self.shell(f"{job} > /dev/full", succeeds=False)

        eventually(lambda: not self.slot("active"))
        self.assertEqual(self.shell(job).splitlines(), expected)

    def install_audit(self):
        self.shell(self.printed("CREATE TABLE prices"))
        self.shell(self.printed("--table prices --slot audit"))

    def audit_report(self):
        """Catches up, and returns the report without its times and ids."""
        self.shell(self.printed(">> audit.jsonl"))
        return [line.split(" ", 2)[2] for line in self.shell(self.printed(".prev.cents")).splitlines()]

    def test_audit_report_survives_a_torn_line(self):
        self.install_audit()
        self.execute("INSERT INTO prices VALUES ('tea', 0)")
        for _ in range(20):
            self.execute("UPDATE prices SET cents = cents + 1")
        self.shell(with_free_space(1, self.printed(">> audit.jsonl")), succeeds=False)
        self.assertEqual(os.path.getsize("audit.jsonl"), 1024)
        self.cluster.control("restart", "--mode=immediate")
        self.execute("DELETE FROM prices")

        updates = [f"put prices/tea: {cents} to {cents + 1}" for cents in range(20)]
        self.assertEqual(self.audit_report(), ["put prices/tea: null to 0", *updates, "delete prices/tea: 20 to null"])

    def test_audit_report_keeps_equal_changes_and_truncates(self):
        self.install_audit()
        self.execute("INSERT INTO prices VALUES ('tea', 1); TRUNCATE prices;" * 2)
        self.assertEqual(self.audit_report(), ["put prices/tea: null to 1", "truncate prices: null to null"] * 2)


class ServerTest(RecipeTest):
    page = "docs/etcd/server.md"

    def setUp(self):
        super().setUp()
        self.listen = f"127.0.0.1:{free_port()}"
        self.client = Client(self)
        timeout = f"{LIMIT}s"
        self.variables |= {"ETCDCTL_ENDPOINTS": self.listen, "ETCDCTL_COMMAND_TIMEOUT": timeout, "ETCDCTL_DIAL_TIMEOUT": timeout}

    def start_server(self, *flags):
        server = self.start(PROGRAMS / "kvwatch-server", *flags, "--listen", self.listen)
        self.assertIn("listening", server.line())
        return server

    def write_history(self):
        self.shell("etcdctl put a 1 && etcdctl put b 1 && etcdctl put a 2 && etcdctl del b")

    def put(self, value):
        return int(self.client.put_all([(b"a", value)])["header"]["revision"])

    def test_restore_tells_resuming_watches_to_list_again(self):
        server = self.start_server("--data", "store")
        self.write_history()
        saved = self.client.read_all()
        self.shell(self.printed("save backup.db"))
        seen = self.put(b"lost")
        self.shell(with_free_space(1, self.printed("save backup.db")), succeeds=False)
        server.kill()

        self.shell(self.printed("check backup.db"))
        self.shell(self.printed("restore backup.db"))
        self.start_server("--data", "restored")
        self.assertEqual(self.client.read_all(), saved)
        self.assertGreater(self.put(b"new"), seen)
        self.background(f"etcdctl watch a --rev {seen + 1}").says("compacted")

    def test_replacement_has_the_keys_of_etcd(self):
        port, _ = self.etcd()
        etcd = types.SimpleNamespace(listen=f"127.0.0.1:{port}")
        self.variables["ETCDCTL_ENDPOINTS"] = etcd.listen
        self.write_history()
        self.shell(example(self.page, "save etcd.db").replace("/var/lib/kvwatch", "store"))
        self.start_server("--data", "store").kill()
        self.start_server("--data", "store")
        self.assertEqual(self.client.read_all(), Client(etcd).read_all())

    def test_unit_returns_after_failures_and_reboots(self):
        unit = configparser.ConfigParser()
        unit.read_string(example(self.page, "[Service]"))
        _, *flags = shlex.split(unit["Service"]["ExecStart"].replace("/var/lib/kvwatch", "store"))
        server = self.start_server(*flags)
        self.write_history()
        acknowledged = self.client.read_all()
        server.kill()
        self.start_server(*flags)
        self.assertEqual(self.client.read_all(), acknowledged)

        # By default, systemd gives up after five starts within ten seconds.
        self.assertGreater(unit.getfloat("Service", "RestartSec", fallback=0.1) * 5, 10)
        self.assertEqual(unit["Install"]["WantedBy"], "multi-user.target")

    def test_quota_recovery_keeps_the_current_keys(self):
        flags = ["--data", "store", "--quota-backend-bytes", 8 << 20]
        server = self.start_server(*flags)
        self.write_history()
        with self.assertRaisesRegex(AssertionError, "space exceeded"):
            for _ in range(100):
                self.put(os.urandom(500_000))
        [current] = self.client.read_all()
        _, _, revision = current
        server.kill()
        self.start_server(*flags)

        # etcdctl refuses a flag whose variable is set too.
        recipe = example(self.page, "alarm disarm").replace("etcdctl defrag", "env -u ETCDCTL_COMMAND_TIMEOUT etcdctl defrag")
        self.shell("set -e\n" + recipe.replace("REVISION", revision))
        self.assertEqual(self.client.read_all(), [current])
        self.put(os.urandom(500_000))


class PageCacheTest(RecipeTest):
    page = "docs/library/replay.md"

    def test_dropping_pages_keeps_the_contents(self):
        file = pathlib.Path("app.redb")
        contents = os.urandom(100_000)
        file.write_bytes(contents)
        self.shell(self.printed("oflag=nocache"))
        self.assertEqual(file.read_bytes(), contents)

    def test_wrong_directory_reports_no_success(self):
        self.shell(self.printed("oflag=nocache"), succeeds=False)
        self.assertFalse(os.path.exists("app.redb"))


class SecretTest(RecipeTest):
    page = "docs/browser/http.md"

    def status(self, token):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=LIMIT)) as connection:
            connection.request("GET", "/v1/watch?state=true", headers={"Authorization": f"Bearer {token}"})
            return connection.getresponse().status

    def test_only_the_owner_can_read_secrets(self):
        for self.page, name in [("docs/browser/http.md", "secret"), ("docs/etcd/server.md", "users")]:
            self.shell("umask 022; " + self.printed(f"> {name}"))
            self.assertEqual(os.stat(name).st_mode & 0o077, 0, name)

    def test_rotation_refuses_only_retired_secrets(self):
        self.shell("sqlite3 app.db 'CREATE TABLE todos(id INTEGER PRIMARY KEY, user_id)'")
        self.shell(self.printed("> secret"))
        scope = {"pathlib": pathlib, "time": time, "jwt": types.SimpleNamespace(encode=sign)}
        exec(example(self.page, "token_for"), scope)  # noqa: S102
        self.port = free_port()
        serve = f"{self.printed('--jwt-key-file secret')} --listen {self.port}"
        server = self.background(serve)
        server.line()

        old = scope["token_for"](7)
        self.shell("openssl rand -hex 32 >> secret")
        new = scope["token_for"](7)
        self.assertEqual([self.status(new), self.status(old)], [200, 200])
        server.kill()
        self.background(serve).line()
        self.assertEqual([self.status(new), self.status(old)], [200, 200])

        self.shell("sed -i 1d secret")
        eventually(lambda: self.status(old) == 401)
        self.assertEqual(self.status(new), 200)


class AuditLogTest(RecipeTest):
    page = "docs/command/reference/cli.md"

    def logged(self):
        """Returns the logged keys and values, without torn lines and repeats."""
        changes = {}
        for text in pathlib.Path("audit.log").read_text().splitlines():
            with contextlib.suppress(json.JSONDecodeError):
                line = json.loads(text)
                changes[line["key"], line.get("row", {}).get("value")] = None
        return list(changes)

    def test_log_survives_kills_and_full_disks(self):
        self.file = self.file.rename("app.db")
        self.kvwatch("install", self.file, "--table", "settings")
        command = self.printed(">> audit.log")
        self.shell(f"{command} --once")
        # Only the log is large enough to reach the limit.
        pathlib.Path("audit.log").write_text(" " * (1023 << 10))
        for value in range(30):
            self.set("port", value)
        expected = [("settings/port", value) for value in range(30)]
        self.shell(with_free_space(1024, command), succeeds=False)
        self.assertEqual(os.path.getsize("audit.log"), 1024 << 10)

        tail = self.background(command)
        eventually(lambda: self.logged() == expected, self.logged)
        tail.kill()
        self.sql("DELETE FROM settings")
        self.shell(f"{command} --once")
        self.assertEqual(self.logged(), [*expected, ("settings/port", None)])
