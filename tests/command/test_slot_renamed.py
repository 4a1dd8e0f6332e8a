"""`--columns` after a migration that renames a table, and creates it anew."""

import json
import subprocess

from processes import KVWATCH
from slots import SlotTest

RENAME = "ALTER TABLE events RENAME TO old"
CREATE = "CREATE TABLE events(LIKE old INCLUDING ALL); INSERT INTO events VALUES(2, 'bob', 'hidden')"
WRITE = "UPDATE old SET body = body"
COLUMNS = "--columns=events=body"


class RenamedTest(SlotTest):
    def setUp(self):
        super().setUp()
        self.execute("ALTER TABLE events ADD secret text; INSERT INTO events VALUES(1, 'ada', 'hidden')")

    def rows(self, *flags, status=0):
        return [(line["key"], line["row"]) for line in self.drain(*flags, status=status) if "row" in line]

    def test_load_hides_the_old_tables_columns(self):
        self.kvwatch("install", self.url, "--slot=mail", "--state", COLUMNS)
        self.drain(COLUMNS)
        self.execute(f"{RENAME}; {CREATE}; {WRITE}")
        self.kvwatch("install", self.url, "--slot=mail", COLUMNS)
        old = ("old/1", {"id": 1, "body": "ada"})
        self.assertRegex(self.refusal(COLUMNS), "old.*installed as events.*its own --columns")
        self.assertEqual(self.rows(COLUMNS, "--columns=old=body"), [old, old, ("events/2", {"id": 2, "body": "bob"})])
        self.assertIn('would show column "secret"', self.refusal(COLUMNS, "--columns=old=secret"))

    def test_backlog_uses_each_tables_own_list(self):
        self.install()
        self.execute(f"UPDATE events SET body = body; {RENAME}; {CREATE}")
        self.install(status=1)
        self.assertEqual(self.rows("--columns=events=body,secret", "--columns=old=body"), [("events/1", {"id": 1, "body": "ada"})])

    def test_backlog_hides_a_dropped_tables_columns(self):
        self.install()
        self.execute(f"{RENAME}; {CREATE}; {WRITE}; DROP TABLE old")
        self.install(status=1)
        # The catalog no longer tells that `id` was the primary key.
        self.assertIn("choose it too", self.refusal(COLUMNS))
        self.assertEqual(self.rows(f"{COLUMNS},id"), [("old/1", {"id": 1, "body": "ada"})])

    def test_remove_keeps_names_of_an_older_record(self):
        self.install()
        record = {field: value for field, value in self.record().items() if field not in ("oids", "had_slot")}
        self.execute(f"COMMENT ON PUBLICATION slot_mail_kvwatch IS '{json.dumps(record)}'")
        self.execute(f"{RENAME}; {CREATE}; {WRITE}")
        self.kvwatch("remove", self.url, "--slot=mail", "--table=old")
        self.install()
        self.assertEqual(self.rows(COLUMNS), [("old/1", {"id": 1, "body": "ada"})])

    def test_reused_name_loses_no_value(self):
        self.install()
        self.execute(RENAME)
        self.install("old")
        self.execute("CREATE TABLE events(id integer PRIMARY KEY, body text)")
        self.install()
        self.execute("UPDATE old SET secret = 'new'")
        self.assertIn("its own --columns", self.refusal(COLUMNS))
        self.assertEqual(self.rows(COLUMNS, "--columns=old=body,secret"), [("old/1", {"id": 1, "body": "ada", "secret": "new"})])

    def test_plain_rename_keeps_all_columns(self):
        self.install()
        self.execute(f"{RENAME}; {WRITE}")
        self.install("old")
        self.assertEqual(self.rows(), [("old/1", {"id": 1, "body": "ada", "secret": "hidden"})])

    def test_follower_refuses_the_old_table(self):
        install = ["install", self.url, "--table=events"]
        script = subprocess.check_output([KVWATCH, *install, "--sql"], text=True)
        for first_install in [lambda: self.kvwatch(*install), lambda: self.execute(script)]:
            first_install()
            self.execute(RENAME)
            self.assertIn("hidden", self.kvwatch("tail", self.url, "--once"))
            self.execute(CREATE)
            self.kvwatch(*install)
            self.assertIn("`old` was installed as `events`", self.kvwatch("tail", self.url, "--once", COLUMNS, status=1))
            for remedy in ["--table=events", "--columns=old=body"]:
                said = self.kvwatch("tail", self.url, "--once", COLUMNS, remedy)
                self.assertEqual(("bob" in said, "hidden" in said), (True, False))
            self.kvwatch("remove", self.url)
            self.execute("DROP TABLE events; ALTER TABLE old RENAME TO events")
