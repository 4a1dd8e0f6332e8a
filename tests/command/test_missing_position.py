"""A start whose position file is missing, as in a new container."""

import contextlib
import json
import pathlib
import re
import subprocess

import httpx
from processes import KVWATCH, LIMIT, CommandTest
from slots import SlotTest

RESET = {"type": "reset", "reason": "changes may be missing, because the position file job.json did not exist"}


class PositionTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.enterContext(contextlib.chdir(self.directory))
        self.position = pathlib.Path("job.json")

    def once(self, command, *flags):
        line = [KVWATCH, command, *flags, "--position", self.position, "--once", *(["--", "cat"] if command == "run" else [])]
        done = subprocess.run(line, capture_output=True, text=True, timeout=LIMIT, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return [line for line in map(json.loads, done.stdout.splitlines()) if line["type"] != "start"]

    def assert_resets_once(self, *flags):
        for command in ["tail", "run"]:
            self.position.unlink(missing_ok=True)
            self.assertEqual(self.once(command, *flags), [RESET])
            self.assertEqual(self.once(command, *flags), [])


class SqliteTest(PositionTest):
    def setUp(self):
        super().setUp()
        self.set("old", 1)
        self.kvwatch("install", self.file, "--table", "settings")

    def test_unused_log_prints_nothing(self):
        for command in ["tail", "run"]:
            self.assertEqual(self.once(command, self.file), [])
            self.position.unlink()

    def test_logged_changes_give_a_reset(self):
        self.set("a", 1)
        self.assert_resets_once(self.file)

    def test_server_gives_a_reset(self):
        self.assert_resets_once(self.serve(self.file, "--table", "settings").url)

    def test_sources_that_cannot_resume_give_a_reset(self):
        for flags in [["--table", "users"], ["--table", "settings", "--where", "value=1"]]:
            self.assertEqual(self.once("run", self.file, *flags), [RESET])
            self.position.unlink()

    def test_reset_outlasts_a_failed_run(self):
        self.set("a", 1)
        self.kvwatch("run", self.file, "--position", self.position, "--once", "--", "false", status=1)
        run = self.start(KVWATCH, "run", self.file, "--position", self.position, "--listen", "127.0.0.1:0", "--", "cat")
        address = run.says(r"listening on (http://127.0.0.1:\d+)")[1]
        self.assertEqual(run.json("type", "reason"), ("reset", "changes are missing, because the last reset was not handled"))
        self.assertRegex(httpx.get(f"{address}/metrics").text, r"(?m)^kvwatch_run_resets_total 1$")
        run.terminate()

    def test_reset_counts_unless_a_state_follows(self):
        self.set("a", 1)
        for flags, count in [([], 1), (["--state"], 0), (["--incremental"], 0), (["--whole-state"], 0)]:
            run = self.start(KVWATCH, "run", self.file, "--position", f"job{flags}", *flags, "--listen", "127.0.0.1:0", "--", "cat")
            address = run.says(r"listening on (http://127.0.0.1:\d+)")[1]
            self.assertEqual(run.json("type"), ("reset",))
            metrics = httpx.get(f"{address}/metrics").text
            self.assertEqual(re.search(r"(?m)^kvwatch_run_resets_total (\d+)", metrics)[1], str(count), flags)
            run.terminate()


class EtcdTest(PositionTest):
    def test_etcd_gives_a_reset(self):
        port, etcdctl = self.etcd()
        etcdctl("put", "app/a", "1")
        self.assert_resets_once(f"etcd://127.0.0.1:{port}", "--prefix", "app/")


class PostgresTest(PositionTest, SlotTest):
    def test_postgres_gives_a_reset(self):
        self.assertEqual(self.once("run", self.url, "--table", "events"), [RESET])
