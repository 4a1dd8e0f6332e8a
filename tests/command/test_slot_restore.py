"""A slot's state and lists after a dump and restore, or `pg_upgrade`."""

import re
import shlex

from cluster import RECENT, Cluster
from processes import eventually
from slots import LIMITED, SlotTest, summary

CHOICE = "--columns=events=body"


class RestoreTest(SlotTest):
    # A change of the statistics would keep `pg_upgrade` from taking the slot.
    settings = (LIMITED, "autovacuum = off")

    def setUp(self):
        super().setUp()
        # A dump gives `ssn` the number that `body` has here.
        self.execute("""DROP TABLE events; CREATE TABLE events(id int PRIMARY KEY, gone text, body text, ssn text); ALTER TABLE events DROP gone;
            INSERT INTO events VALUES(1, 'ada', 'hidden'); CREATE TABLE notes(id int PRIMARY KEY)""")

    def switch_to(self, cluster):
        self.cluster, self.url = cluster, cluster.url()

    def move(self):
        """Restores a dump into a new cluster. The slot misses an update."""
        self.execute("UPDATE events SET body = 'bob'")
        dump = self.cluster.run("pg_dump", "--inserts", "-d", self.url)
        self.switch_to(self.enterContext(Cluster("wal_level = logical", LIMITED, programs=self.programs)))
        # The commands of psql begin with a backslash.
        self.execute(re.sub(r"(?m)^\\.*", "", dump))

    def probe(self, status=0):
        return self.kvwatch("status", self.url, "--slot=mail", status=status)

    def run_printed(self, said, *flags, status=0):
        [advice] = re.findall("`kvwatch (install [^`]*)`", said)
        return self.kvwatch(*shlex.split(advice.replace("URL", self.url).replace("A,B", "body")), *flags, status=status)

    def install_state(self, *flags):
        self.kvwatch("install", self.url, "--slot=mail", "--state", "--table=events", "--table=notes", *flags)
        self.drain(*flags)

    def last_row(self, *flags):
        return [line["row"] for line in self.drain(*flags) if "row" in line][-1]

    def test_printed_install_orders_a_load(self):
        self.install_state()
        self.move()
        self.assertIn("gets a reset", self.run_printed(self.probe(status=1)))
        self.assertEqual(summary(self.drain()), ["reset", "state events/1", "ready"])
        self.probe()

    def test_listed_table_needs_its_columns_again(self):
        self.install_state(CHOICE)
        self.move()
        said = self.run_printed(self.probe(status=1))
        self.assertEqual(re.findall(r"table (\w+) needs --columns again", said), ["events"])
        for flags in [[], [CHOICE], ["--columns=events=ssn"]]:
            self.assertEqual(self.drain(*flags, status=1), [])
        self.run_printed(self.probe(status=1))
        self.assertEqual(self.last_row(CHOICE), {"id": 1, "body": "bob"})
        self.probe()

    def test_consumer_prints_no_reused_name(self):
        self.install_state(CHOICE)
        self.move()
        self.execute("ALTER TABLE events RENAME body TO old; ALTER TABLE events RENAME ssn TO body")
        self.run_printed(self.probe(status=1))
        self.assertEqual(self.drain(CHOICE, status=1), [])
        self.assertRegex(self.messages, "needs --columns again.*events=A,B --load")
        self.run_printed(self.messages.replace("A,B", "old"))
        self.assertEqual(self.last_row("--columns=events=old"), {"id": 1, "old": "bob"})

    def test_columns_with_the_repair_cost_one_load(self):
        self.install_state(CHOICE)
        self.move()
        self.assertNotIn("needs --columns", self.run_printed(self.probe(status=1), CHOICE))
        self.assertEqual(self.drain(status=1), [])
        self.assertEqual(summary(self.drain(CHOICE)), ["reset", "state events/1", "ready"])

    def test_renamed_table_needs_its_columns_again(self):
        self.install_state(CHOICE)
        self.execute("ALTER TABLE events RENAME TO mails; CREATE VIEW events AS TABLE mails")
        self.move()
        self.assertIn("table mails needs --columns again", self.run_printed(self.probe(status=1)))

    def test_plain_slot_needs_its_columns_again(self):
        self.kvwatch("install", self.url, "--slot=mail", CHOICE)
        self.move()
        self.run_printed(self.probe(status=1), status=1)
        self.execute("UPDATE events SET body = 'cy'")
        self.assertEqual(self.drain(status=1), [])
        self.run_printed(self.probe(status=1))
        self.assertEqual([line["row"] for line in self.drain(CHOICE)], [{"id": 1, "body": "cy"}])


class RecentRestoreTest(RestoreTest):
    programs = RECENT


class SameOidsTest(RestoreTest):
    def move(self):
        """A new cluster can give the restored tables and the publication their former oids."""
        eventually(lambda: not self.slot("active"))
        self.execute("UPDATE events SET body = 'bob'; SELECT pg_drop_replication_slot('mail')")
        self.execute("ALTER PUBLICATION slot_mail_kvwatch SET (publish_via_partition_root)")


class UpgradeTest(RestoreTest):
    def move(self):
        """Only an upgrade from PostgreSQL 17 or later keeps the slot, which must have confirmed everything."""
        self.execute("UPDATE events SET body = 'bob'")
        eventually(lambda: not self.slot("active"))
        self.execute("SELECT pg_replication_slot_advance('mail', pg_current_wal_lsn())")
        new = self.enterContext(Cluster("wal_level = logical", LIMITED, programs=self.programs))
        new.upgrade(self.cluster)
        self.switch_to(new)


class RecentUpgradeTest(UpgradeTest):
    programs = RECENT
