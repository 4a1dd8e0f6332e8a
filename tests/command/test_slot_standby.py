"""A failover slot with a real standby, set up as "Failovers" in docs/command/reference/postgres-slots.md prints it."""

import os
import re
import signal
import time

from cluster import RECENT, Cluster
from manual.pages import ROOT, example
from processes import eventually
from slots import LIMITED, SlotTest, summary
from test_probe import Probed

# Longer than the time after which a waiting job is stale.
LONG = 14
PAGE = (ROOT / "docs/command/reference/postgres-slots.md").read_text()


def printed_settings(server):
    return re.findall(r"`(\w+ = [^`]+)`", re.search(rf"(?m)^\| {server} \|.*", PAGE)[0])


class StandbyTest(Probed, SlotTest):
    programs = RECENT

    def setUp(self):
        super().setUp()
        version = int(self.execute("SHOW server_version_num"))
        self.assertGreaterEqual(version, 170000, "run `make test-command`, which installs a newer PostgreSQL")
        # This standby is older than the job, and has none of the primary's settings for it.
        older = ["wal_level = replica", "max_slot_wal_keep_size = -1"]
        self.standby = self.enterContext(Cluster(*older, standby_of=self.cluster, programs=RECENT))
        self.execute("SELECT pg_create_physical_replication_slot('standby')")
        source = f"primary_conninfo = 'host=127.0.0.1 port={self.cluster.port} user=postgres dbname=postgres'"
        for setting in [*printed_settings("standby"), LIMITED, source]:
            self.standby.sql(f"ALTER SYSTEM SET {setting}")
        self.standby.control("restart")
        eventually(lambda: self.execute("SELECT active FROM pg_replication_slots WHERE slot_name = 'standby'"))
        [setting] = printed_settings("primary")
        self.configure(*setting.replace("'", "").split(" = "))
        self.install()
        self.flags = [self.url, "--slot=mail"]

    def insert(self, number):
        self.execute(f"INSERT INTO events VALUES ({number}, 'row {number}.')")

    def expect_row(self, number):
        log = self.directory / "log"
        eventually(lambda: log.exists() and f"row {number}." in log.read_text())

    def status(self):
        return self.kvwatch("status", self.url, "--slot=mail")

    def stays_live(self, meanwhile=lambda: None):
        end = time.monotonic() + LONG
        while time.monotonic() < end:
            self.assertEqual(self.get("readyz"), "200 live\n")
            meanwhile()
            time.sleep(0.05)

    def wait_for_copy(self, standby):
        def is_copied():
            # The standby keeps its copy only once the slot has moved past the standby's own start.
            self.execute("SELECT pg_current_xact_id(), pg_log_standby_snapshot()")
            self.drain()
            return standby.sql(re.search("`(SELECT synced [^`]+)`", PAGE)[1]) == "t"

        eventually(is_copied, standby.log)

    def test_dead_standby_makes_the_job_stale(self):
        self.listen()
        self.expect("200 live")
        self.assertNotIn("synchronized_standby_slots", self.status())
        self.standby.control("stop", "--mode=immediate")
        self.insert(1)
        self.expect("503 stale", ready=0)
        self.assertRegex(self.status(), "synchronized_standby_slots.*`standby`")

        self.standby.start()
        self.expect_row(1)
        self.expect_idle()

    def test_promoted_standby_needs_the_setting_cleared(self):
        self.standby.sql("ALTER SYSTEM SET synchronized_standby_slots = 'standby'")
        self.standby.sql("SELECT pg_reload_conf()")
        self.wait_for_copy(self.standby)
        self.assertNotIn("synchronized_standby_slots", self.kvwatch("status", self.standby.url(), "--slot=mail", status=1))
        self.insert(1)
        eventually(lambda: self.standby.sql("SELECT count(*) FROM events") == "1")
        self.cluster.control("stop", "--mode=immediate")
        self.standby.control("promote")
        self.url = self.flags[0] = self.standby.url()
        self.insert(2)
        self.listen()
        self.expect("503 stale")
        self.assertRegex(self.status(), "synchronized_standby_slots.*`standby`")

        self.configure("synchronized_standby_slots", "")
        self.expect_row(1)
        self.expect_row(2)
        self.expect_idle()
        self.assertNotIn("synchronized_standby_slots", self.status())

    def test_switch_back_repeats_and_loses_nothing(self):
        drop = example("docs/command/reference/postgres-slots.md", "pg_is_in_recovery")
        self.wait_for_copy(self.standby)
        for server in [self.cluster, self.standby]:
            server.sql(drop)
            self.assertEqual(server.slots(), 1)
        self.cluster.control("stop")
        self.standby.control("promote")
        self.url = self.standby.url()
        self.execute("SELECT pg_create_physical_replication_slot('standby', true)")
        self.insert(1)
        self.assertEqual(summary(self.drain()), ["put events/1"])

        source = f"primary_conninfo = 'host=127.0.0.1 port={self.standby.port} user=postgres dbname=postgres'"
        with (self.cluster.data / "postgresql.auto.conf").open("a") as file:
            file.writelines(f"{line}\n" for line in [*printed_settings("standby"), source, "synchronized_standby_slots = ''"])
        (self.cluster.data / "standby.signal").touch()
        self.cluster.start()
        eventually(lambda: "already exists on the standby" in self.cluster.log(), self.cluster.log)
        self.cluster.sql(drop)
        # The server would try the copy again only after a pause.
        self.cluster.control("restart")
        self.wait_for_copy(self.cluster)
        self.insert(2)
        self.standby.control("stop")
        self.cluster.control("promote")
        self.url = self.cluster.url()
        self.assertEqual(summary(self.drain()), ["put events/2"])

    def test_idle_job_is_ready(self):
        self.listen()
        self.insert(1)
        self.expect_row(1)
        self.stays_live()

    def test_busy_job_with_slow_standby_is_ready(self):
        self.listen()
        self.expect("200 live")
        self.execute("CREATE TABLE other(id integer)")
        receiver = int(self.standby.sql("SELECT pid FROM pg_stat_wal_receiver"))
        self.addCleanup(os.kill, receiver, signal.SIGCONT)

        def lag():
            # Almost every check finds the sender waiting. Only the position moves, because the slot lacks this table.
            os.kill(receiver, signal.SIGSTOP)
            written = self.execute("INSERT INTO other VALUES (1) RETURNING pg_current_wal_insert_lsn()")
            time.sleep(2)
            os.kill(receiver, signal.SIGCONT)
            eventually(lambda: self.execute(f"SELECT bool_and(sent_lsn >= '{written}') FROM pg_stat_replication"))

        self.stays_live(lag)

    def test_role_that_cannot_see_waits_gets_rows(self):
        self.execute("CREATE ROLE job LOGIN REPLICATION PASSWORD 'word'; GRANT SELECT ON events TO job")
        self.execute("REVOKE EXECUTE ON FUNCTION pg_stat_get_activity FROM PUBLIC")
        self.flags[0] = self.cluster.url("job:word")
        self.listen()
        self.expect("200 live")
        self.stays_live()
        self.insert(1)
        self.expect_row(1)

    def log_in_with_default_role(self):
        """Only the default role has rights to the table, so every read must run under it."""
        self.execute("CREATE ROLE app; GRANT SELECT ON events TO app")
        self.execute("CREATE ROLE job LOGIN REPLICATION NOINHERIT PASSWORD 'word' IN ROLE app; ALTER ROLE job SET role = app")
        self.flags[0] = self.cluster.url("job:word")

    def test_default_role_notices_a_dead_standby(self):
        self.order_load()
        self.log_in_with_default_role()
        self.listen()
        self.expect_idle()
        sender = self.slot("active_pid")
        self.standby.control("stop", "--mode=immediate")
        self.insert(1)
        self.expect("503 stale", ready=0)

        self.standby.start()
        self.expect_row(1)
        # A load reads the table on the connection that has checked the standby.
        self.load("events")
        eventually(lambda: (self.directory / "log").read_text().count("row 1.") == 2)
        self.expect_idle()
        self.assertEqual(self.slot("active_pid"), sender)

    def test_login_that_cannot_see_waits_gets_rows(self):
        self.log_in_with_default_role()
        self.execute("REVOKE EXECUTE ON FUNCTION pg_stat_get_activity FROM PUBLIC; GRANT EXECUTE ON FUNCTION pg_stat_get_activity TO app")
        self.listen()
        self.expect("200 live")
        self.stays_live()
        self.insert(1)
        self.expect_row(1)
