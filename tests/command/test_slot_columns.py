"""`--slot --columns` across migrations: a change has each chosen value, or the consumer stops before it."""

import json

from link import Link
from processes import KVWATCH, eventually
from slots import SlotTest, summary

DROP_AND_ADD = "ALTER TABLE events DROP body, ADD email text"


class ColumnsTest(SlotTest):
    def setUp(self):
        super().setUp()
        self.execute("""ALTER TABLE events ADD secret text; CREATE TABLE other(id serial PRIMARY KEY);
            CREATE ROLE reader LOGIN REPLICATION PASSWORD 'x'; GRANT SELECT(id, body) ON events TO reader; GRANT SELECT ON other TO reader""")
        self.reader = self.cluster.url("reader:x")
        self.install("events", "other")

    def after_insert(self, migration):
        self.execute("INSERT INTO events VALUES(1, 'ada', 'hidden')")
        self.execute(migration)

    def rows(self, columns, **options):
        rows = [line["row"] for line in self.drain(f"--columns=events={columns}", **options)]
        self.assertEqual(self.messages, "")
        return rows

    def answered_rows(self, *flags, **options):
        return [line["row"] for line in self.answer(*flags, **options)]

    def test_lines_have_the_names_of_their_commits(self):
        self.after_insert(f"{DROP_AND_ADD}; INSERT INTO events VALUES(2, 'hidden', 'bob')")
        self.assertEqual(self.answered_rows("--columns=events=Email"), [{"id": 1, "body": "ada"}, {"id": 2, "email": "bob"}])

    def test_each_table_takes_one_list(self):
        self.after_insert("INSERT INTO other DEFAULT VALUES")
        for table in ["events", "Events", "public.events"]:
            self.assertIn("one list", self.refusal("--columns=events=body", f"--columns={table}=secret"))
        lines = self.drain("--columns=events=body", "--columns=other=id")
        self.assertEqual([line["row"] for line in lines], [{"id": 1, "body": "ada"}, {"id": 1}])

    def test_new_columns_pass_beside_a_new_type(self):
        self.after_insert("ALTER TABLE events ALTER secret TYPE varchar(9), ADD twice int GENERATED ALWAYS AS (id) STORED, ADD a text, ADD b text")
        self.assertEqual(self.rows("b,a,body"), [{"id": 1, "body": "ada"}])

    def test_unpublished_column_does_not_count(self):
        self.execute("ALTER PUBLICATION slot_mail_kvwatch SET TABLE events(id, body)")
        self.after_insert("ALTER TABLE events ADD email text; ALTER PUBLICATION slot_mail_kvwatch SET TABLE events(id, body, email)")
        self.install(status=1)
        self.assertEqual(self.rows("email"), [{"id": 1}])

    def test_column_may_leave_the_publication(self):
        self.after_insert("ALTER TABLE events ADD email text; ALTER PUBLICATION slot_mail_kvwatch SET TABLE events(id, body, email)")
        self.install(status=1)
        self.assertEqual(self.rows("body,email"), [{"id": 1, "body": "ada"}])

    def test_unpublished_namesake_hides_no_rename(self):
        self.execute("ALTER PUBLICATION slot_mail_kvwatch SET TABLE events(id, secret)")
        self.install(status=1)
        self.after_insert("ALTER TABLE events RENAME secret TO email; ALTER TABLE events RENAME body TO secret")
        self.install()
        self.assertEqual(self.question("--columns=events=email"), "public.events=id,?secret")

    def test_running_consumer_stops_at_a_reused_name(self):
        run = self.consume("cat", "--columns=events=body")
        run.says("watching")
        self.execute("BEGIN; ALTER TABLE events RENAME body TO old; INSERT INTO events VALUES(1, 'ada'); ALTER TABLE events ADD body text; COMMIT")
        self.assertEqual(run.wait(), 1)
        self.assertEqual(self.rows("old"), [{"id": 1, "old": "ada"}])

    def test_unpublished_choice_gets_a_warning(self):
        self.execute("ALTER PUBLICATION slot_mail_kvwatch SET TABLE events(id, body)")
        self.install(status=1)
        self.execute("INSERT INTO events VALUES(1, 'ada', 'hidden')")
        self.assertEqual(self.drain("--columns=events=secret")[0]["row"], {"id": 1})
        self.assertIn("column list", self.messages)

    def test_column_list_alone_is_refused(self):
        self.execute("ALTER PUBLICATION slot_mail_kvwatch SET TABLE events(id, body), other")
        self.install(status=1)
        self.execute("INSERT INTO events VALUES(1, 'ada', 'hidden')")
        self.assertRegex(self.refusal(), "only a column list hides.*--columns public.events=id,body`.*grant")
        self.kvwatch("status", self.url)
        self.assertEqual(self.rows("id,body"), [{"id": 1, "body": "ada"}])
        self.execute("INSERT INTO events VALUES(2, 'bob', 'hidden')")
        self.assertEqual(self.drain(url=self.reader)[0]["row"], {"id": 2, "body": "bob"})
        eventually(lambda: not self.slot("active"))
        self.kvwatch("remove", self.url, "--slot=mail")

    def test_new_column_list_ends_a_running_consumer(self):
        for change in ["", "INSERT INTO events VALUES(1, 'ada', 'hidden')"]:
            tail = self.tail(self.url, "--slot=mail")
            self.execute(f"CREATE PUBLICATION kvwatch_list FOR TABLE events(id, body); {change}")
            tail.says("only a column list hides")
            self.assertEqual(tail.wait(), 1)
            self.assertEqual([json.loads(line) for line in tail.lines.queue], [{"type": "start"}])
            self.execute("DROP PUBLICATION kvwatch_list")
            eventually(lambda: not self.slot("active"))

    def test_covered_column_list_ends_no_consumer(self):
        for nth, arguments in enumerate([[self.reader], [self.url, "--columns=events=body"]]):
            tail = self.tail(*arguments, "--slot=mail")
            tail.line()
            self.execute(f"CREATE PUBLICATION kvwatch_list FOR TABLE events(id, body); INSERT INTO events VALUES({nth}, 'ada', 'hidden')")
            while (row := tail.json("row")[0])["id"] != nth:
                pass
            self.assertEqual(row, {"id": nth, "body": "ada"})
            tail.kill()
            self.execute("DROP PUBLICATION kvwatch_list")
            eventually(lambda: not self.slot("active"))

    def test_harmless_column_lists_cost_no_round_trip(self):
        self.execute("CREATE TABLE unrelated(id int PRIMARY KEY, secret text)")
        for publication, login, arguments in [
            ("analytics FOR TABLE events(id, body)", "postgres", []),
            ("kvwatch_unrelated FOR TABLE unrelated(id)", "postgres", []),
            ("kvwatch_chosen FOR TABLE events(id, body)", "postgres", ["--columns=events=body"]),
            ("kvwatch_granted FOR TABLE events(id, body)", "reader:x", []),
        ]:
            self.execute(f"CREATE PUBLICATION {publication}")
            link = Link(f"127.0.0.1:{self.cluster.port}")
            self.addCleanup(link.stop)
            tail = self.tail(f"postgres://{login}@{link.address}/postgres", "--slot=mail", *arguments)
            link.requests.clear()
            # The check of each second reads the slot's state, but not the rights to the columns.
            eventually(lambda link=link: b"".join(link.requests).count(b"'allowed_bytes'") >= 3)
            self.assertNotIn(b"'reads_all'", b"".join(link.requests).split(b"'allowed_bytes'")[-2], publication)
            tail.kill()
            eventually(lambda: not self.slot("active"))

    def test_revoked_schema_is_no_column_list(self):
        tail = self.tail(self.reader, "--slot=mail")
        self.execute("REVOKE USAGE ON SCHEMA public FROM PUBLIC; INSERT INTO events VALUES(1, 'ada', 'hidden')")
        self.addCleanup(self.execute, "GRANT USAGE ON SCHEMA public TO PUBLIC")
        tail.says("column list|GRANT")
        self.assertNotIn("column list", "".join(tail.messages))

    def test_advised_columns_work_beside_a_namesake(self):
        self.execute("""CREATE SCHEMA app; CREATE TABLE app.events(id int PRIMARY KEY);
            CREATE PUBLICATION kvwatch_list FOR TABLE events(id, body); INSERT INTO events VALUES(1, 'ada', 'hidden')""")
        url = f"{self.url}?search_path=app,public"
        advice = self.refusal(url=url).split("`")[1].split()
        self.assertEqual(self.drain(*advice, url=url)[0]["row"], {"id": 1, "body": "ada"})

    def test_generated_alias_hides_no_rename(self):
        self.after_insert("ALTER TABLE events RENAME secret TO email; ALTER TABLE events ADD secret text GENERATED ALWAYS AS (email) STORED")
        self.assertEqual(self.question("--columns=events=email"), "public.events=id,-body,?secret")

    def test_column_list_outlasts_a_reused_name(self):
        self.execute("ALTER PUBLICATION slot_mail_kvwatch SET TABLE events(id, body)")
        self.install(status=1)
        self.after_insert("""ALTER TABLE events RENAME secret TO old; ALTER TABLE events ADD secret text; GRANT SELECT(secret) ON events TO reader;
            ALTER PUBLICATION slot_mail_kvwatch SET TABLE events(id, body, secret)""")
        self.install(status=1)
        self.assertEqual(self.drain(url=self.reader)[0]["row"], {"id": 1, "body": "ada"})

    def test_revoked_column_stops_a_running_consumer(self):
        run = self.start(KVWATCH, "run", self.reader, "--slot=mail", "--columns=events=body", "--", "cat")
        run.says("watching")
        self.execute("REVOKE SELECT(body) ON events FROM reader; INSERT INTO events VALUES(1, 'ada')")
        run.says("dropped, renamed or revoked")
        self.execute("GRANT SELECT(body) ON events TO reader")
        self.assertEqual(json.loads(run.line())["row"], {"id": 1, "body": "ada"})

    def test_newly_streamed_neighbour_costs_no_granted_value(self):
        self.execute("ALTER TABLE events ADD twice int GENERATED ALWAYS AS (id) STORED, ADD last text DEFAULT 'z'; GRANT SELECT(last) ON events TO reader")
        self.after_insert("ALTER TABLE events ALTER twice DROP EXPRESSION, ALTER last SET NOT NULL")
        self.assertEqual(self.answered_rows(url=self.reader), [{"id": 1, "body": "ada", "last": "z"}])

    def test_granted_successors_lose_no_value(self):
        self.after_insert("""ALTER TABLE events DROP id, ADD id bigserial PRIMARY KEY; ALTER TABLE events RENAME body TO old;
            ALTER TABLE events ADD body text; GRANT SELECT(id, body, secret) ON events TO reader""")
        self.assertEqual(self.answered_rows(url=self.reader), [{"id": 1, "body": "ada", "secret": "hidden"}])

    def test_stop_within_a_load_repeats_nothing(self):
        self.order_load()
        self.after_insert(DROP_AND_ADD)
        self.kvwatch("install", self.url, "--slot=mail", "--columns=events=email")
        self.configure("log_statement", "all")
        run = self.consume("cat", "--columns=events=email")
        run.says("--earlier")
        reads = self.cluster.log().count("'reads_all'")
        eventually(lambda: self.cluster.log().count("'reads_all'") > reads + 8)
        self.assertEqual(summary(map(json.loads, run.lines.queue)).count("reset"), 1)

    def test_earlier_changes_are_confirmed_first(self):
        for nth, command in enumerate([["tail"], ["run", "--", "cat"]]):
            first = self.execute("INSERT INTO other DEFAULT VALUES RETURNING id")
            self.execute(f"INSERT INTO other DEFAULT VALUES; INSERT INTO events VALUES({nth})")
            self.execute(f"ALTER TABLE events DROP {['body', 'secret'][nth]}, ADD new{nth} text")
            said = self.kvwatch(command[0], self.url, "--slot=mail", "--once", f"--columns=events=new{nth}", *command[1:], status=1)
            self.assertIn(f"other/{first}", said)
            self.assertEqual(summary(self.drain()), [f"put other/{first + 1}", f"put events/{nth}"])

    def test_dropped_column_stops_a_running_consumer(self):
        run = self.consume("cat", "--columns=events=body")
        run.says("watching")
        self.execute("INSERT INTO events VALUES(1, 'ada', 'hidden')")
        self.assertEqual(json.loads(run.line())["row"], {"id": 1, "body": "ada"})
        eventually(lambda: self.slot("confirmed_flush_lsn >= pg_current_wal_lsn()"))
        self.execute(f"{DROP_AND_ADD}; INSERT INTO events VALUES(2, 'hidden', 'bob')")
        run.says("dropped, renamed or revoked")
        run.terminate()
        eventually(lambda: not self.slot("active"))
        self.assertEqual(self.answered_rows("--columns=events=email"), [{"id": 2, "email": "bob"}])

    def test_colon_stays_a_part_of_a_name(self):
        self.execute("""ALTER TABLE events ADD "body:en" text; INSERT INTO events VALUES(1, 'a', 'b', 'c')""")
        self.assertIn("check the spelling", self.refusal("--columns=events=body:de"))
        self.assertEqual(self.rows("body:en"), [{"id": 1, "body:en": "c"}])
