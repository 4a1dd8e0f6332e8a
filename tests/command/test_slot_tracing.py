"""The `xmin` of a column says whether a migration has altered it. Old tables and changes of type distort that."""

import re
import shlex

from cluster import RECENT
from slots import SlotTest

MASK = "ALTER TABLE users DROP ssn; ALTER TABLE users RENAME masked TO ssn"
# PostgreSQL 15.20 renews the `xmin` of all later columns, also of dropped ones. The update does that on each version.
RETYPE = """ALTER TABLE users ALTER n TYPE bigint;
    UPDATE pg_attribute SET attnum = attnum WHERE attrelid = 'users'::regclass AND attnum > 2"""


class TracingTest(SlotTest):
    def setUp(self):
        super().setUp()
        self.execute("""CREATE TABLE users(id int PRIMARY KEY, n int, gone text, name text, ssn text, masked text); ALTER TABLE users DROP gone;
            CREATE ROLE reader LOGIN REPLICATION PASSWORD 'x'; GRANT SELECT(id, name, masked) ON users TO reader""")
        self.reader = self.cluster.url("reader:x")

    def after_insert(self, *migrations):
        self.install("users")
        self.execute("INSERT INTO users VALUES(1, 0, 'ada', 'hidden', 'xxx')")
        for migration in migrations:
            self.execute(migration)

    def rows(self, *flags, **options):
        rows = [line["row"] for line in self.drain(*flags, **options)]
        self.assertEqual(self.messages, "")
        return rows

    def printed_flags(self, *flags, url, **old_names):
        """Expects a stop without any line, and fills in the former names that it asks for."""
        self.assertEqual(self.drain(*flags, url=url, status=1), [])
        [printed] = re.findall("`(--columns [^`]*)`", self.messages)
        return shlex.split(re.sub(r"(\w+):=OLD_NAME", lambda item: f"{item[1]}:={old_names.get(item[1], item[1])}", printed))

    def test_secret_stays_hidden_in_an_old_table(self):
        self.cluster.skip_transactions()
        self.assertLess(self.execute("SELECT max(age(xmin)) FROM pg_attribute WHERE attrelid = 'users'::regclass"), 0)
        self.after_insert(MASK)
        self.assertEqual(self.drain("--columns=users=name,ssn", status=1), [])
        flags = self.printed_flags(url=self.reader, ssn="masked")
        self.assertEqual(self.rows(*flags, url=self.reader), [{"id": 1, "name": "ada", "ssn": "xxx"}])

    def test_secret_stays_hidden_after_a_new_type(self):
        self.after_insert(RETYPE, MASK, "INSERT INTO users VALUES(2, 0, 'bob', 'yyy')")
        flags = self.printed_flags(url=self.reader, ssn="masked")
        self.assertEqual(self.printed_flags("--columns=users=name,ssn", url=self.url, ssn="masked"), flags)
        self.assertEqual(self.rows(*flags, url=self.reader), [{"id": 1, "name": "ada", "ssn": "xxx"}, {"id": 2, "name": "bob", "ssn": "yyy"}])

    def test_renamed_value_outlasts_a_new_type(self):
        self.after_insert(RETYPE, "ALTER TABLE users RENAME name TO title")
        flags = self.printed_flags(url=self.reader, title="name")
        self.assertEqual(self.rows(*flags, url=self.reader), [{"id": 1, "title": "ada", "masked": "xxx"}])

    def test_former_name_must_fit_the_columns_place(self):
        self.after_insert(RETYPE, "ALTER TABLE users RENAME name TO title; ALTER TABLE users DROP masked")
        for old_name in ["ssn", "masked"]:
            self.assertEqual(self.drain(f"--columns=users=title:={old_name}", url=self.reader, status=1), [])

    def test_new_column_inherits_no_dropped_secret(self):
        self.execute("ALTER TABLE users ADD tax text DEFAULT 'hidden'")
        self.after_insert("ALTER TABLE users DROP tax, ADD last4 text")
        # A deployment may grant only the new column, or all columns again.
        for columns in ["last4", "id, name, masked, last4"]:
            self.execute(f"GRANT SELECT({columns}) ON users TO reader")
            self.assertEqual(self.drain("--columns=users=name,last4:=tax", url=self.reader, status=1), [])
            self.assertIn("`last4:=`", self.messages)
        self.assertEqual(self.rows("--columns=users=name,last4:=", url=self.reader), [{"id": 1, "name": "ada"}])

    def test_column_after_a_replaced_one_may_be_new(self):
        self.after_insert("ALTER TABLE users DROP ssn, DROP masked, ADD ssn int, ADD last4 text; GRANT SELECT(last4) ON users TO reader")
        self.assertEqual(self.drain("--columns=users=name,last4:=masked", url=self.reader, status=1), [])

    def test_contrary_former_names_show_no_secret(self):
        self.after_insert(RETYPE, MASK)
        self.assertIn("several names", self.refusal("--columns=users=ssn:=masked,ssn:=ssn"))

    def test_former_name_passes_no_later_secret(self):
        self.execute("ALTER TABLE users RENAME name TO title; ALTER TABLE users RENAME ssn TO name")
        self.after_insert(RETYPE, "ALTER TABLE users RENAME title TO label")
        self.assertIn("several names", self.refusal("--columns=users=label:=name"))
        self.execute("ALTER TABLE users RENAME label TO title; ALTER TABLE users DROP name")
        self.assertIn("several names", self.refusal("--columns=users=title:=name"))

    def test_secret_stays_hidden_beyond_a_settled_column(self):
        self.execute("ALTER TABLE users ADD age int, ADD tax text DEFAULT 'yyy'; GRANT SELECT(tax) ON users TO reader")
        self.after_insert("ALTER TABLE users DROP ssn; ALTER TABLE users RENAME tax TO ssn", "ALTER TABLE users ADD city text")
        self.execute("GRANT SELECT(city) ON users TO reader")
        flags = self.printed_flags(url=self.reader, ssn="tax", city="")
        self.assertEqual(self.printed_flags("--columns=users=name,masked,ssn,city", url=self.url, ssn="tax", city=""), flags)
        self.assertEqual(self.rows(*flags, url=self.reader), [{"id": 1, "name": "ada", "masked": "xxx", "ssn": "yyy"}])

    def test_choice_among_lost_names_needs_all_rights(self):
        self.after_insert(MASK, "ALTER TABLE users RENAME ssn TO tax; ALTER TABLE users ADD city text")
        self.assertEqual(self.drain("--columns=users=tax:=ssn", url=self.reader, status=1), [])
        self.assertIn("may read all columns", self.messages)
        self.assertEqual(self.rows("--columns=users=tax:=masked"), [{"id": 1, "tax": "xxx"}])

    def test_hidden_former_name_has_a_remedy_without_a_grant(self):
        self.kvwatch("install", self.url, "--slot=mail", "--state", "--columns=users=name,masked")
        self.drain(url=self.reader)
        self.execute("INSERT INTO users VALUES(1, 0, 'ada', 'hidden', 'xxx')")
        self.execute(MASK)
        self.execute("ALTER TABLE users RENAME ssn TO tax; ALTER TABLE users ADD city text")
        self.drain("--columns=users=name,tax:=ssn", url=self.reader, status=1)
        self.assertIn("`tax:=`", self.messages)
        self.kvwatch("install", self.url, "--slot=mail", "--load=users")
        rows = [line["row"] for line in self.drain("--columns=users=name,tax:=", url=self.reader) if line.get("row")]
        self.assertEqual(rows[-1], {"id": 1, "name": "ada", "tax": "xxx"})
        self.assertNotIn("hidden", str(rows))

    def test_new_default_beside_unlisted_migrations_has_a_remedy(self):
        self.kvwatch("install", self.url, "--slot=mail", "--state", "--columns=users=name,masked")
        self.drain(url=self.reader)
        self.execute("INSERT INTO users VALUES(1, 0, 'ada', 'hidden', 'xxx')")
        self.execute("ALTER TABLE users ALTER masked SET DEFAULT '', DROP ssn, ADD token text")
        flags = self.printed_flags(url=self.reader)
        self.assertEqual(self.printed_flags("--columns=users=name,masked", url=self.url), flags)
        self.assertEqual(self.rows(*flags, url=self.reader), [{"id": 1, "name": "ada", "masked": "xxx"}])

    def test_leftover_word_discards_no_value(self):
        self.after_insert(RETYPE, "ALTER TABLE users DROP ssn")
        self.assertEqual(self.drain("--columns=users=name:=", status=1), [])

    def test_new_type_alone_stops_nobody(self):
        self.after_insert(RETYPE, "ALTER TABLE users ADD token text", "UPDATE users SET token = 'hidden'")
        self.assertEqual(self.rows(url=self.reader), [{"id": 1, "name": "ada", "masked": "xxx"}] * 2)

    def test_consumer_that_hides_nothing_continues(self):
        self.after_insert(RETYPE, MASK)
        self.assertEqual(self.rows(), [{"id": 1, "n": 0, "name": "ada", "ssn": "hidden", "masked": "xxx"}])


class RecentTracingTest(TracingTest):
    programs = RECENT
