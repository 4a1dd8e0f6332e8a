"""A consumer that hides columns shows a name only if the catalog proves it. Otherwise it stops, and `--earlier` answers."""

import re

from cluster import RECENT
from processes import eventually
from slots import SlotTest

MASK = "ALTER TABLE t DROP ssn; ALTER TABLE t RENAME masked TO ssn"
# PostgreSQL 15.20 renews the `xmin` of all later columns, also of dropped ones. The update does that on each version.
RETYPE = "ALTER TABLE t ALTER n TYPE bigint; UPDATE pg_attribute SET attnum = attnum WHERE attrelid = 't'::regclass AND attnum > 2"
ROW = {"id": 1, "name": "ada", "masked": "xxx"}


class EarlierTest(SlotTest):
    """The consumers hide `n` and `ssn`: one by column grants alone, and one by `--columns` alone."""

    def setUp(self):
        super().setUp()
        self.execute("CREATE ROLE reader LOGIN REPLICATION PASSWORD 'x'")
        self.reader = self.cluster.url("reader:x")

    def after_insert(self, *migrations, columns="name text, ssn text, masked text", values="'ada', 'hidden', 'xxx'"):
        self.kvwatch("remove", self.url, "--slot=mail")
        self.execute(f"""DROP TABLE IF EXISTS t; CREATE TABLE t(id int PRIMARY KEY, n int, gone text, {columns}); ALTER TABLE t DROP gone;
            GRANT SELECT(id, name, masked) ON t TO reader""")
        self.install("t")
        self.execute(f"INSERT INTO t VALUES(1, 0, {values})")
        for migration in migrations:
            self.execute(migration)

    def rows(self, *flags, **options):
        return [line["row"] for line in self.drain(*flags, **options)]

    def consumers(self, shown, *migrations, **table):
        """Yields the flags and the URL of each kind of consumer, with one change waiting. Both show these columns of today."""
        for flags, url in [([], self.reader), ([f"--columns=t={shown}"], self.url)]:
            self.after_insert(*migrations, **table)
            yield flags, url

    def assert_asks(self, shown, migrations, question, answer, row, **table):
        for flags, url in self.consumers(shown, *migrations, **table):
            self.assertEqual(self.question(*flags, url=url), f"public.t={question}")
            self.assertNotIn("'hidden'", self.messages)
            self.assertEqual(self.rows(*flags, self.earlier(f"t={answer}"), url=url), [row])

    def assert_continues(self, shown, migrations, rows):
        for flags, url in self.consumers(shown, *migrations):
            self.assertEqual(self.rows(*flags, url=url), rows)

    def test_rename_beside_an_add_loses_no_value(self):
        migration = "ALTER TABLE t RENAME masked TO c; ALTER TABLE t ADD e text; GRANT SELECT(e) ON t TO reader"
        self.assert_asks("name,c,e", [migration], "id,-n,name,-ssn,?masked", "id,-n,name,-ssn,masked", ROW)

    def test_renewed_grants_lose_no_renamed_value(self):
        migration = "ALTER TABLE t RENAME name TO c; ALTER TABLE t ADD e text; GRANT SELECT(id, c, masked, e) ON t TO reader"
        table = {"columns": "ssn text, name text, masked text", "values": "'hidden', 'ada', 'xxx'"}
        self.assert_asks("c,masked,e", [migration], "id,-n,-ssn,?name,?masked", "id,-n,-ssn,name,masked", ROW, **table)

    def test_drop_and_add_delivers_no_secret(self):
        migration = "ALTER TABLE t DROP ssn, ADD ssn text; GRANT SELECT(ssn) ON t TO reader"
        table = {"columns": "name text, masked text, ssn text", "values": "'ada', 'xxx', 'hidden'"}
        self.assert_asks("name,masked,ssn", [migration], "id,-n,name,masked,?ssn", "id,-n,name,masked,-ssn", ROW, **table)
        self.assertIn('come without column "ssn": --earlier hides it', self.messages)

    def test_masking_in_one_deployment_delivers_no_secret(self):
        fill = "ALTER TABLE t ADD next text; UPDATE t SET next = 'yyy'; GRANT SELECT(next) ON t TO reader"
        table = {"columns": "name text, masked text, ssn text", "values": "'ada', 'xxx', 'hidden'"}
        for flags, url in self.consumers("name,masked,ssn", f"{fill}; ALTER TABLE t DROP ssn; ALTER TABLE t RENAME next TO ssn", **table):
            self.assertEqual(self.rows(*flags, url=url, status=1), [])
            lines = self.answer(*flags, hidden=["ssn"], url=url)
            self.assertEqual([line["row"] for line in lines], [ROW, {**ROW, "next": "yyy"}])

    def test_renamed_successor_delivers_no_secret(self):
        migrations = [MASK, "ALTER TABLE t RENAME ssn TO tax; ALTER TABLE t ADD city text"]
        self.after_insert(*migrations)
        self.assertEqual(self.rows("--columns=t=tax:=ssn", status=None), [])
        self.assertIn("write TABLE=COLUMNS", self.messages)
        self.assert_asks("name,tax", migrations, "id,-n,name,?ssn,?masked", "id,-n,name,-ssn,masked", ROW)

    def test_true_answer_passes_with_column_grants(self):
        migrations = ["ALTER TABLE t DROP ssn; ALTER TABLE t RENAME masked TO tax; ALTER TABLE t ADD e text; GRANT SELECT(e) ON t TO reader"]
        self.assert_asks("name,tax,e", migrations, "id,-n,name,?ssn,?masked", "id,-n,name,-ssn,masked", ROW)
        migrations = ["ALTER TABLE t DROP name, ADD title text; GRANT SELECT(title) ON t TO reader"]
        self.assert_asks("masked,title", migrations, "id,-n,?name,-ssn,masked", "id,-n,name,-ssn,masked", ROW)

    def test_swapped_names_show_no_secret(self):
        swap = "ALTER TABLE t RENAME ssn TO x; ALTER TABLE t RENAME name TO ssn; ALTER TABLE t RENAME x TO name"
        self.assert_asks("ssn,masked", [swap], "id,-n,?name,?ssn,masked", "id,-n,name,-ssn,masked", ROW)

    def test_secret_stays_hidden_in_an_old_table(self):
        self.execute("CREATE TABLE t(id int PRIMARY KEY, ssn text, masked text); GRANT SELECT(id, masked) ON t TO reader")
        self.cluster.skip_transactions()
        self.assertLess(self.execute("SELECT max(age(xmin)) FROM pg_attribute WHERE attrelid = 't'::regclass"), 0)
        self.install("t")
        self.execute(f"INSERT INTO t VALUES(1, 'hidden', 'xxx'); {MASK}")
        self.assertEqual(self.question(url=self.reader), "public.t=id,?ssn,?masked")

    def test_new_type_can_revive_an_old_drop(self):
        self.assert_asks("name,masked", [RETYPE], "id,-n,?name,-ssn,?masked", "id,-n,name,-ssn,masked", ROW)

    def test_added_columns_stop_nobody(self):
        add = """ALTER TABLE t ADD twice int GENERATED ALWAYS AS (id) STORED, ADD token text, ADD e text;
            GRANT SELECT(id, name, masked, twice, e) ON t TO reader"""
        self.assert_continues("name,masked,e", [add, "UPDATE t SET token = 'hidden', e = 'new'"], [ROW, {**ROW, "e": "new"}])

    def test_migrations_of_hidden_columns_stop_nobody(self):
        migrations = ["ALTER TABLE t RENAME n TO m", "UPDATE t SET m = 1", "ALTER TABLE t DROP ssn, ADD ssn text", "UPDATE t SET ssn = 'hidden'"]
        self.assert_continues("name,masked", migrations, [ROW] * 3)

    def test_change_with_only_proven_names_passes(self):
        self.after_insert()
        self.drain(url=self.reader)
        self.execute("ALTER TABLE t DROP ssn; UPDATE t SET n = 1; ALTER TABLE t ADD e text; GRANT SELECT(e) ON t TO reader")
        self.assertEqual(self.rows(url=self.reader), [ROW])

    def test_consumer_that_hides_nothing_continues(self):
        alias = "ALTER TABLE t RENAME name TO title; ALTER TABLE t ADD name text GENERATED ALWAYS AS (title) STORED; UPDATE t SET n = 1"
        self.after_insert(RETYPE, MASK, alias)
        self.assertEqual(self.rows(), [{**ROW, "n": 0, "ssn": "hidden"}, {"id": 1, "n": 1, "title": "ada", "ssn": "xxx"}])

    def test_answer_shows_no_proven_secret(self):
        self.assert_asks("title", ["ALTER TABLE t RENAME name TO title; REVOKE SELECT(masked) ON t FROM reader; ALTER TABLE t DROP masked"],
                         "id,-n,?name,-ssn,?masked", "id,n,name,ssn,-masked", {"id": 1, "name": "ada"})
        self.assertIn("--earlier cannot show it", self.messages)

    def test_answer_lapses_when_a_column_is_hidden(self):
        add = "ALTER TABLE t DROP n, ADD e text; GRANT SELECT(e) ON t TO reader"
        for column, migration in [("masked", add), ("c", f"{add}; ALTER TABLE t RENAME masked TO c")]:
            for flags, url in self.consumers(f"name,{column},e", f"{migration}; GRANT SELECT(name, {column}) ON t TO reader"):
                self.question(*flags, url=url)
                lapsed = self.earlier("t=id,-n,name,-ssn,masked")
                self.execute(f"REVOKE SELECT({column}) ON t FROM reader")
                flags = [flag.replace(f"{column},e", "e") for flag in flags]
                self.assertEqual(self.question(*flags, lapsed, url=url), "public.t=id,?n,?name,-ssn,?masked")
                self.assertIn("has lapsed", self.messages)
                self.assertEqual(self.rows(*flags, lapsed, self.earlier("t=id,-n,name,-ssn,-masked"), url=url), [{"id": 1, "name": "ada"}])

    def test_answer_lapses_at_the_next_migration(self):
        self.execute("CREATE TABLE t(id int PRIMARY KEY, a text, b text); GRANT SELECT(id, b) ON t TO reader")
        self.install("t")
        self.execute("INSERT INTO t VALUES(1, 'hidden', 'b'); ALTER TABLE t RENAME b TO c")
        self.question(url=self.reader)
        lapsed = self.earlier("t=id,-a,b")
        self.assertEqual(self.rows(lapsed, url=self.reader), [{"id": 1, "b": "b"}])
        self.execute("""ALTER TABLE t DROP a; ALTER TABLE t RENAME c TO a; ALTER TABLE t ADD b text;
            INSERT INTO t VALUES(2, 'a', 'hidden'); ALTER TABLE t RENAME b TO d""")
        self.assertEqual(self.question(lapsed, url=self.reader), "public.t=id,?a,?b")

    def test_lapsed_answer_stays_lapsed(self):
        self.after_insert("ALTER TABLE t DROP masked; GRANT SELECT(name) ON t TO reader; ALTER TABLE t RENAME name TO title")
        self.question(url=self.reader)
        self.assertNotIn("has lapsed", self.messages)
        lapsed = self.earlier("t=id,-n,name,-ssn,masked")
        self.execute("ALTER TABLE t ADD masked text; ALTER TABLE t DROP masked")
        self.question(lapsed, url=self.reader)

    def test_answer_shows_no_recreated_secret(self):
        migration = "ALTER TABLE t DROP ssn, ADD ssn text, ADD x text; GRANT SELECT(x) ON t TO reader; UPDATE t SET ssn = 'hidden'"
        for flags, url in self.consumers("name,masked,x", migration):
            lines = self.answer(*flags, hidden=["ssn"], url=url)
            self.assertEqual([line["row"] for line in lines], [ROW, {**ROW, "x": None}])

    def test_narrowed_publication_delivers_no_secret(self):
        migration = """ALTER TABLE t RENAME ssn TO ssn_old; ALTER TABLE t RENAME masked TO ssn;
            ALTER PUBLICATION slot_mail_kvwatch SET TABLE t(id, n, name, ssn)"""
        for flags, url in self.consumers("name,ssn", migration):
            self.install("t", status=1)
            self.assertEqual(self.question(*flags, url=url), "public.t=id,-n,name,?ssn,?masked")
            self.assertEqual(self.rows(*flags, self.earlier("t=id,-n,name,-ssn,masked"), url=url), [ROW])

    def test_renamed_key_is_found_after_an_old_drop(self):
        self.execute("""CREATE TABLE t(x int, id int PRIMARY KEY, ssn text, n int); ALTER TABLE t DROP x, REPLICA IDENTITY FULL;
            GRANT SELECT(id, n) ON t TO reader""")
        self.install("t")
        self.execute("INSERT INTO t VALUES(1, 'hidden', 2); ALTER TABLE t RENAME id TO uid")
        [line] = self.answer(url=self.reader)
        self.assertEqual((line["key"], line["row"]), ("t/1", {"id": 1, "n": 2}))

    def test_flag_can_go_after_a_checkpoint(self):
        self.after_insert()
        self.drain(url=self.reader)
        self.execute("ALTER TABLE t DROP ssn, ADD e text; GRANT SELECT(e) ON t TO reader; UPDATE t SET e = 'new'")
        flag = self.earlier(self.question(url=self.reader).replace("?", ""))
        self.assertRegex(self.messages, "harmless.*idle slot.*before and after.*several questions.*CHECKPOINT")
        self.assertEqual(self.rows(flag, url=self.reader), [{**ROW, "e": "new"}])

        def passes_without_flag():
            self.execute("CHECKPOINT")
            self.drain(flag, url=self.reader)
            self.execute("UPDATE t SET n = n + 1")
            return self.rows(url=self.reader, status=None) == [{**ROW, "e": "new"}]

        eventually(passes_without_flag)

    def test_printed_grant_opens_no_secret(self):
        self.after_insert()
        for column, flags in [("name", ["--columns=t=name,masked"]), ("id", [])]:
            self.execute(f"UPDATE t SET n = 1; REVOKE SELECT({column}) ON t FROM reader")
            self.execute(re.search("`(GRANT .*?)`", self.refusal(*flags, url=self.reader))[1])
            self.assertEqual(self.rows(url=self.reader)[-1], ROW)

    def test_answer_covers_only_its_own_names(self):
        self.after_insert("ALTER TABLE t RENAME name TO title")
        self.question(url=self.reader)
        for other in ["events=id,n,name,ssn,masked", "t=id,n,name,ssn", "t=id,n,name,masked,ssn"]:
            self.assertEqual(self.question(self.earlier(other), url=self.reader), "public.t=id,-n,?name,-ssn,masked")

    def test_leftover_answer_hides_no_proven_column(self):
        self.after_insert("ALTER TABLE t RENAME name TO title")
        self.question(url=self.reader)
        self.assertEqual(len(self.answer(url=self.reader)), 1)
        self.execute("UPDATE t SET n = 1")
        self.assertEqual(self.rows(self.earlier("t=id,-n,-title,-ssn,-masked"), url=self.reader), [{"id": 1, "title": "ada", "masked": "xxx"}])

    def test_unfinished_answers_are_refused(self):
        self.after_insert("ALTER TABLE t RENAME name TO title")
        printed = self.question(url=self.reader)
        self.assertRegex(self.messages, "drops that name's values")
        self.assertNotIn("title", self.messages)
        for answers, remedy in [
            ([printed], "delete each `?`"),
            ([printed.replace("?", "-?")], "delete each `?`"),
            ([printed.replace("?", ""), printed.replace("?", "-").removeprefix("public.")], "keep only one"),
            *(([text], "TABLE=NAMES") for text in ["t", "t=", "t=id,,name", 't=id,"name', "t=id,a=b"]),
        ]:
            self.assertIn(remedy, self.refusal(*map(self.earlier, answers), url=self.reader))
        for stamp in ["", "@", "@x"]:
            self.assertIn("TABLE=NAMES@STAMP", self.refusal(f"--earlier=t=id,-n,name,-ssn,masked{stamp}", url=self.reader))
        self.assertIn("--slot", self.kvwatch("tail", self.url, "--earlier=t=id", status=2))

    def test_printed_answer_spells_any_name(self):
        names = ["createdAt", "a,b=c", "-x", "why?", "a@b", 'it\'s "so"', " "]
        quoted = ['"' + name.replace('"', '""') + '"' for name in names]
        self.execute(f"""CREATE TABLE "A=b"(id int PRIMARY KEY, {" int, ".join(quoted)} int); GRANT SELECT(id, {", ".join(quoted)}) ON "A=b" TO reader""")
        self.install('"A=b"')
        self.execute(f"""INSERT INTO "A=b" VALUES(1); ALTER TABLE "A=b" RENAME "createdAt" TO c; GRANT SELECT({", ".join(quoted[1:])}) ON "A=b" TO reader""")
        answer = self.question(url=self.reader).replace(',?"', ',"')
        self.assertEqual(self.rows(self.earlier(answer), url=self.reader), [{"id": 1, **dict.fromkeys(names)}])

    def test_reused_name_of_a_key_needs_no_grant(self):
        self.after_insert("ALTER TABLE t RENAME id TO uid; ALTER TABLE t ADD id text")
        self.question(url=self.reader)
        self.assertIn("show it in --earlier", self.refusal(self.earlier("t=-id,-n,name,-ssn,masked"), url=self.reader))
        [line] = self.answer(url=self.reader)
        self.assertEqual((line["key"], line["row"]), ("t/1", ROW))

    def test_replaced_table_goes_by_name(self):
        replace = """DROP TABLE t; CREATE TABLE t(id int PRIMARY KEY, masked text, e text, ssn text, name text);
            GRANT SELECT(id, name, masked, e) ON t TO reader"""
        for flags, url in self.consumers("name,masked", replace):
            self.install("t", status=1)
            self.assertEqual(self.rows(*flags, url=url), [ROW])
        self.after_insert(replace)
        self.install("t", status=1)
        self.assertEqual(self.question("--columns=t=e", url=self.reader), "public.t=id,?n,?name,-ssn,?masked")
        self.assertEqual(self.rows("--columns=t=e", self.earlier("t=id,-n,name,ssn,-masked"), url=self.reader), [{"id": 1, "name": "ada"}])


class RecentEarlierTest(EarlierTest):
    programs = RECENT

    def test_unpublished_generated_column_stops_nobody(self):
        self.execute("""CREATE TABLE t(id int PRIMARY KEY, s text, a text, g int GENERATED ALWAYS AS (id) STORED);
            GRANT SELECT(id, a) ON t TO reader""")
        self.install("t")
        # `pg_upgrade` leaves this option.
        self.execute("ALTER PUBLICATION slot_mail_kvwatch SET (publish_generated_columns = none)")
        self.install("t", status=1)
        self.assertEqual(self.execute("SELECT pubgencols FROM pg_publication"), "n")
        self.execute("ALTER TABLE t ADD e text; GRANT SELECT(e) ON t TO reader; INSERT INTO t(id, s, a, e) VALUES(1, 'hidden', 'a', 'e')")
        self.assertEqual(self.rows(url=self.reader), [{"id": 1, "a": "a", "e": "e"}])
