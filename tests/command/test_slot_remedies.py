"""Slots that have missed changes or are stuck: a check fails, and its command works as printed."""

import re
import shlex

from processes import eventually
from slots import SlotTest, summary


class RemedyTest(SlotTest):
    def probe(self, status=0):
        return self.kvwatch("status", self.url, "--slot=mail", status=status)

    def run_printed(self, said, status=0):
        [advice] = re.findall("`kvwatch (install [^`]*)`", said)
        return self.kvwatch(*shlex.split(advice.replace("URL", self.url)), status=status)

    def test_install_restores_the_options(self):
        self.install()
        for option in ["publish = 'insert'", "publish_via_partition_root = false"]:
            self.execute(f"ALTER PUBLICATION slot_mail_kvwatch SET ({option})")
            self.assertIn("options", self.run_printed(self.probe(status=1), status=1))
            self.assertTrue(self.execute("SELECT pubviaroot FROM pg_publication"))
            self.execute("INSERT INTO events VALUES(1); DELETE FROM events")
            self.assertEqual(summary(self.drain()), ["put events/1", "delete events/1"])

    def test_accepted_wrong_options_fail(self):
        self.install()
        self.execute("ALTER PUBLICATION slot_mail_kvwatch SET (publish = 'insert')")
        comment = self.execute("SELECT jsonb_set(obj_description(oid)::jsonb, '{xmin}', to_jsonb(xmin::text))::text FROM pg_publication")
        self.execute(f"COMMENT ON PUBLICATION slot_mail_kvwatch IS '{comment}'")
        self.assertIn("options", self.refusal())
        self.run_printed(self.probe(status=1), status=1)
        self.probe()

    def test_restored_options_break_no_write(self):
        self.install()
        self.execute("ALTER PUBLICATION slot_mail_kvwatch SET (publish = 'insert'); ALTER TABLE events REPLICA IDENTITY NOTHING")
        self.assertIn("replica identity", self.kvwatch("install", self.url, "--slot=mail", status=1))
        self.execute("DELETE FROM events")

    def test_hidden_column_with_a_chosen_name_stops(self):
        self.install()
        tail = self.tail(self.url, "--slot=mail", "--columns=events=body")
        self.execute("ALTER TABLE events ADD secret text")
        self.execute("ALTER TABLE events DROP body; ALTER TABLE events RENAME secret TO body; INSERT INTO events VALUES(1, 'password')")
        tail.says("a restart .* delivers the column")
        self.assertEqual(tail.wait(), 1)
        self.assertNotIn("password", "".join(tail.lines.queue))
        self.assertIn("password", str(self.answer("--columns=events=body")))

    def test_reconnect_keeps_a_column_hidden(self):
        self.execute("ALTER TABLE events ADD secret text")
        self.install()
        tail = self.tail(self.url, "--slot=mail", "--columns=events=body")
        self.execute("ALTER TABLE events DROP body; ALTER TABLE events RENAME secret TO body")
        self.execute("SELECT pg_terminate_backend(active_pid, 60000) FROM pg_replication_slots")
        tail.says("has taken the chosen name")
        self.assertEqual(tail.wait(), 1)

    def test_status_reports_changes_of_a_dropped_table(self):
        self.execute("""CREATE ROLE reader LOGIN REPLICATION PASSWORD 'x'; CREATE TABLE notes(id integer PRIMARY KEY);
            GRANT SELECT ON events, notes TO reader""")
        reader = self.cluster.url("reader:x")
        self.install("events", "notes")
        self.execute("INSERT INTO notes VALUES(1); DROP TABLE notes; INSERT INTO events VALUES(2)")
        self.install(status=1)
        self.assertIn("dropped with its grants", self.refusal(url=reader))
        eventually(lambda: not self.slot("active"))
        [remedy] = re.findall("`(CREATE [^`]*)`", self.probe(status=1))
        self.execute(remedy)
        self.probe()
        self.assertEqual(summary(self.drain(url=reader)), ["put notes/1", "put events/2"])
        self.execute("DROP TABLE notes")
        self.probe()

    def test_dropped_table_stops_no_single_role(self):
        self.execute("CREATE ROLE standby LOGIN REPLICATION; CREATE TABLE notes(id integer PRIMARY KEY)")
        self.install("events", "notes")
        self.execute("INSERT INTO events VALUES(1); DROP TABLE events")
        self.run_printed(self.probe(status=1), status=1)
        self.probe()

    def test_removed_table_stays_in_the_copy(self):
        self.execute("CREATE TABLE notes(id integer PRIMARY KEY); INSERT INTO events VALUES(1)")
        self.order_load("events", "notes")
        self.drain()
        said = self.kvwatch("remove", self.url, "--slot=mail", "--table=notes")
        self.assertIn("stay in the consumer's copy", said)
        self.run_printed(said)
        self.assertEqual(summary(self.drain()), ["reset", "state events/1", "ready"])

    def test_replaced_table_leaves_one_command(self):
        self.execute("CREATE TABLE notes(id integer PRIMARY KEY)")
        self.order_load("events", "notes")
        self.execute("ALTER TABLE events DROP body; DROP TABLE notes; CREATE TABLE notes(id integer PRIMARY KEY)")
        self.run_printed(self.probe(status=1))
        self.probe()

    def test_command_for_a_lost_slot_works(self):
        self.order_load("events")
        self.execute("SELECT pg_drop_replication_slot('mail')")
        self.run_printed(self.probe(status=1))
        self.assertEqual(summary(self.drain()), ["reset", "ready"])

    def test_unlogged_partition_gets_its_load(self):
        self.execute("CREATE TABLE parts(id integer PRIMARY KEY) PARTITION BY LIST(id); CREATE TABLE rest PARTITION OF parts DEFAULT")
        self.order_load("parts")
        self.drain()
        self.execute("ALTER TABLE rest SET UNLOGGED; INSERT INTO parts VALUES(1)")
        said = self.probe(status=1)
        self.execute(re.findall("`(ALTER [^`]*)`", said)[0])
        self.run_printed(said)
        self.assertEqual(summary(self.drain()), ["truncate parts", "state parts/1", "ready"])
