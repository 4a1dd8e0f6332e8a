"""`run --listen`, and the alert of docs/command/monitoring.md."""

import json
import os
import re
import signal
import socket
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

import psycopg
from link import Link
from manual.pages import example
from processes import KVWATCH, LIMIT, CommandTest, eventually
from slots import SlotTest

# It hangs while the file `hang` exists, fails while `fail` does, and refuses bad rows.
SCRIPT = 'cd "$0"; while [ -e hang ]; do sleep 0.05; done; [ -e fail ] && exit 75; tee -a log | grep -q bad && exit 65; true'


class Probed:
    def listen(self, *flags, before=()):
        self.job = self.start(*before, KVWATCH, "run", *self.flags, "--listen=0", *flags, "--", "sh", "-c", SCRIPT, self.directory)
        self.addCleanup(self.remove, "hang")
        self.port = int(self.job.says(r"listening on http://127.0.0.1:(\d+)/")[1])

    def remove(self, name):
        (self.directory / name).unlink(missing_ok=True)

    def get(self, path):
        try:
            response = urllib.request.urlopen(f"http://127.0.0.1:{self.port}/{path}", timeout=LIMIT)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            text = response.read().decode()
        self.assertNotIn("secret", text)
        return f"{response.status} {text}"

    def metrics(self):
        return {name: int(value) for name, value in re.findall(r"(?m)^kvwatch_(?:run_)?(\w+) (\d+)", self.get("metrics"))}

    def expect(self, start, **metrics):
        eventually(lambda: self.get("readyz").startswith(start) and metrics.items() <= self.metrics().items(), lambda: self.get("metrics"))

    def expect_idle(self, **metrics):
        self.expect("200 live", ready=1, waiting_rows=0, oldest_row_age_seconds=0, consecutive_failures=0, **metrics)


class AllModes(Probed):
    def test_start_and_retry_count_no_reset(self):
        (self.directory / "fail").touch()
        for _ in range(2):
            self.listen()
            self.job.says("watching")
            self.insert("secret")
            eventually(lambda: self.metrics()["consecutive_failures"] >= 2)
            self.assertEqual(self.metrics()["resets_total"], 0)
            self.job.kill()
            self.clear()

    def test_failure_lasts_until_its_rows_pass(self):
        self.listen()
        self.expect_idle()
        (self.directory / "fail").touch()
        self.insert("secret", "secret")
        self.expect("503 failed", ready=0, waiting_rows=2)
        eventually(lambda: self.metrics()["consecutive_failures"] >= 2)
        self.assertEqual(self.get("livez"), "200 live\n")
        self.remove("fail")
        self.expect_idle()

    def test_rows_of_a_hung_command_age(self):
        self.listen()
        self.expect_idle()
        (self.directory / "hang").touch()
        self.insert("secret")
        eventually(lambda: self.metrics()["oldest_row_age_seconds"] >= 1)
        self.expect("200 live", waiting_rows=1)


class WithDeadLetters(AllModes):
    def test_job_is_ready_after_a_dead_letter(self):
        self.listen("--commits", f"--dead-letters={self.directory}/dead")
        self.expect_idle()
        self.insert("good", "bad", "good")
        self.expect_idle(dead_letters_total=1)


class SqliteTest(Probed, CommandTest):
    mode = "--state"

    def setUp(self):
        super().setUp()
        self.kvwatch("install", self.file, "--table=settings")
        self.flags = [self.file, self.mode, f"--position={self.directory}/job"]

    def clear(self):
        self.sql("DELETE FROM settings")

    def rebuild(self):
        """Replaces the table as Django does, which drops its triggers, and then writes on."""
        with self.connect() as db:
            db.executescript("""BEGIN IMMEDIATE; CREATE TABLE new(name TEXT PRIMARY KEY, value); DROP TABLE settings;
                ALTER TABLE new RENAME TO settings; INSERT INTO settings VALUES('lost', 'rebuilt'); COMMIT""")

    def test_rebuilt_table_counts_unless_the_mode_repairs_it(self):
        self.listen()
        self.job.says("watching")
        self.expect_idle(resets_total=0)
        self.rebuild()
        eventually(lambda: "rebuilt" in (self.directory / "log").read_text())
        self.expect_idle()
        self.assertEqual(self.metrics()["resets_total"] > 0, self.mode == "--state")

    def insert(self, *values):
        self.sql("INSERT INTO settings SELECT 'secret' || key, value FROM json_each(?)", json.dumps(values))


class WholeStateTest(AllModes, SqliteTest):
    mode = "--whole-state"


class IncrementalTest(WithDeadLetters, SqliteTest):
    mode = "--incremental"


class PlainTest(WithDeadLetters, SqliteTest):
    def test_only_the_flag_opens_a_port(self):
        for flags in [[], ["--listen=0"]]:
            run = self.start(KVWATCH, "run", self.file, *flags, "--", "true")
            run.says("watching")
            files = subprocess.run(["ls", "-l", f"/proc/{run.process.pid}/fd"], capture_output=True, text=True, check=False).stdout
            tcp = {line.split()[9] for line in Path("/proc/net/tcp").read_text().splitlines()}
            self.assertEqual(len(tcp.intersection(re.findall(r"socket:\[(\d+)", files))), len(flags))

    def test_silent_clients_fail_no_run(self):
        self.listen(before=["sh", "-c", 'ulimit -n 256; exec "$@"', "sh"])
        self.expect_idle()
        for _ in range(300):
            self.enterContext(socket.create_connection(("127.0.0.1", self.port))).sendall(b"GET /metr")
        self.insert("arrived")
        eventually(lambda: "arrived" in (self.directory / "log").read_text())
        self.assertNotIn("trying again", "".join(self.job.messages))

    def test_lost_source_is_stale(self):
        link = Link(self.serve(self.file, "--table=settings").url.removeprefix("http://"))
        self.addCleanup(link.stop)
        link.cut()
        self.flags = [f"http://{link.address}", "--wait-for-source"]
        self.listen()
        self.expect("503 disconnected")
        link.mend()
        self.expect_idle()
        link.cut()
        self.expect("503 stale")

    def test_alert_fires_for_each_stall(self):
        self.listen()
        rules = example("docs/command/monitoring.md", "KvwatchJobStuck")
        self.assertLessEqual(set(re.findall(r"kvwatch_run_(\w+)", rules)), set(self.metrics()))
        (self.directory / "rules.yml").write_text(rules)
        healthy = {"up": "1x20", "kvwatch_run_ready": "1 0 0 1x17", "kvwatch_run_oldest_row_age_seconds": "0 60 120 0x17"}
        tests = []
        for stall in [{}, {"up": "0x20"}, {"kvwatch_run_ready": "0x20"}, {"kvwatch_run_oldest_row_age_seconds": "0+60x20"}]:
            series = [{"series": name + '{job="kvwatch-run"}', "values": values} for name, values in (healthy | stall).items()]
            alerts = [{"exp_labels": {"job": "kvwatch-run"}}] * len(stall)
            checks = [{"eval_time": time, "alertname": "KvwatchJobStuck", "exp_alerts": due} for time, due in [("2m", []), ("12m", alerts)]]
            tests.append({"interval": "1m", "input_series": series, "alert_rule_test": checks})
        for name, counter in [("KvwatchChangesMissed", "resets"), ("KvwatchDeadLetters", "dead_letters")]:
            for values, count in [("0x20", 0), ("0 0 1x18", 1), ("_ _ 1x18", 1), ("3 3 1x18", 1)]:
                series = [{"series": f'kvwatch_run_{counter}_total{{job="kvwatch-run"}}', "values": values}]
                check = {"eval_time": "3m", "alertname": name, "exp_alerts": [{"exp_labels": {"job": "kvwatch-run"}}] * count}
                tests.append({"interval": "1m", "input_series": series, "alert_rule_test": [check]})
        (self.directory / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": tests}))
        subprocess.run(["promtool", "test", "rules", "test.yml"], cwd=self.directory, check=True)


class SlotModeTest(WithDeadLetters, SlotTest):
    def setUp(self):
        super().setUp()
        self.install()
        self.flags = [self.url, "--slot=mail"]

    def clear(self):
        self.execute("DELETE FROM events")

    def insert(self, *values):
        self.execute("INSERT INTO events VALUES " + ",".join(map(str, enumerate(values))))

    def test_spare_is_ready_while_it_is_connected(self):
        self.consume("true").says("watching")
        self.listen()
        self.expect("200 spare")
        self.cluster.control("stop", "--mode=immediate")
        self.addCleanup(self.cluster.control, "start")
        self.expect("503 disconnected")

    def test_locked_table_is_stale(self):
        self.order_load()
        with psycopg.connect(self.url) as migration:
            migration.execute("LOCK events")
            self.listen()
            self.expect("503 stale")
        self.expect_idle()

    def test_silent_stream_is_stale(self):
        self.listen()
        self.expect_idle()
        sender = self.slot("active_pid")
        os.kill(sender, signal.SIGSTOP)
        try:
            self.expect("503 stale")
        finally:
            os.kill(sender, signal.SIGCONT)
        self.expect_idle()

    def test_hung_load_shows_progress_and_a_lost_stream(self):
        self.insert(*["secret"] * 10)
        self.execute("ANALYZE")
        self.drain()
        self.order_load()
        (self.directory / "hang").touch()
        self.listen("--max-rows=4")
        self.expect("200 live", slot_load_rows=4, slot_load_estimated_rows=10)
        subprocess.run(["promtool", "check", "metrics"], input=self.get("metrics").removeprefix("200 "), text=True, check=True)
        retained = self.metrics()["slot_retained_bytes"]
        self.execute("SELECT pg_switch_wal()")
        eventually(lambda: self.metrics()["slot_retained_bytes"] > retained)
        self.slot("pg_terminate_backend(active_pid)")
        self.expect("503 disconnected")
        self.remove("hang")
        eventually(lambda: "slot_load_rows" not in self.metrics())
        self.expect_idle(resets_total=0)
