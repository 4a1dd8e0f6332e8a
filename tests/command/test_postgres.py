"""The command `kvwatch` on PostgreSQL."""

import os
import pathlib
import re
import signal
import tempfile
import time

import httpx
from cluster import Cluster
from link import Link
from processes import KVWATCH, LIMIT, CommandTest, eventually


class PostgresTest(CommandTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster("wal_level = logical", "autovacuum = off"))
        cls.cluster.sql("CREATE ROLE app LOGIN REPLICATION PASSWORD 'right-secret'")
        cls.url = cls.cluster.url("app:right-secret")

    def setUp(self):
        self.cluster.sql("""
            GRANT CREATE ON DATABASE postgres TO app;
            GRANT CREATE ON SCHEMA public TO app;
            SET ROLE app;
            CREATE TABLE settings(name text PRIMARY KEY, value integer);
            INSERT INTO settings VALUES ('port', 80)
        """)
        self.addCleanup(self.cluster.sql, "DROP OWNED BY app")

    def test_install_and_remove_switch_the_mode(self):
        status = ["status", self.url, "--table", "settings"]
        self.assertRegex(self.kvwatch(*status), r"(?s)followers poll.*kvwatch install.*settings: not published")
        installed = self.kvwatch("install", self.url, "--table", "settings")
        self.assertNotIn("right-secret", installed)
        self.assertRegex(self.kvwatch("status", self.url), r"(?s)through a slot.*settings: published")
        self.assertIn("settings: no longer published", self.kvwatch("remove", self.url))
        self.assertIn("followers poll", self.kvwatch(*status))
        self.assertEqual(self.cluster.rows("TABLE pg_publication"), [])

    def test_quotes_in_a_variable_are_named(self):
        for quote in "'\"":
            status = self.start(KVWATCH, "status", "env:URL", env={"URL": f"{quote}{self.url}{quote}"})
            self.assertEqual(status.wait(), 1)
            status.says("URL starts with a quote.*--env-file")
            self.assertNotIn("right-secret", "".join(status.messages))

    def test_byte_order_mark_shows_in_names(self):
        self.assertIn(r"\u{feff}settings", self.kvwatch("tail", self.url, "--table=\ufeffsettings", status=1))
        self.assertIn(r"\u{feff}value", self.kvwatch("tail", self.url, "--table=settings", "--columns=\ufeffvalue", status=1))

    def test_tail_polls_without_a_publication(self):
        tail = self.tail(self.url, "--table", "settings", "--state")
        tail.says("polling.*kvwatch install")
        self.assertEqual(
            [tail.json("type", "key", "row") for _ in range(3)],
            [("reset", None, None), ("state", "settings/port", {"name": "port", "value": 80}), ("ready", None, None)],
        )
        self.cluster.sql("DELETE FROM settings")
        self.assertEqual(tail.json("type", "key"), ("delete", "settings/port"))
        self.assertEqual(tail.terminate(), 0)

    def test_lost_column_list_outlasts_a_reopened_source(self):
        self.cluster.sql("""
            SET ROLE app;
            ALTER TABLE settings ADD old int;
            CREATE TABLE other(id int PRIMARY KEY, v int);
            CREATE PUBLICATION kvwatch_a FOR TABLE settings (name, value, old)
        """)
        tail = self.tail(self.url, "--table", "settings", "--table", "other", "--state")
        self.cluster.sql("ALTER TABLE settings ADD hash text")
        tail.says("next start will refuse table settings")
        # The new list ends the hub.
        self.cluster.sql("""
            SET ROLE app;
            ALTER TABLE settings DROP old CASCADE;
            CREATE PUBLICATION kvwatch_b FOR TABLE other (id);
            INSERT INTO settings VALUES ('late', 1, 'secret')
        """)
        while (line := tail.json("key", "row"))[0] != "settings/late":
            pass
        self.assertEqual(line[1], {"name": "late", "value": 1})

    def test_ambiguous_table_needs_its_schema(self):
        self.cluster.sql("SET ROLE app; CREATE SCHEMA shop; CREATE TABLE shop.settings(id int PRIMARY KEY)")
        url, both = f"{self.url}?search_path=shop,public", "finds shop.settings, and public.settings"
        for command in ["tail", "install"]:
            self.assertIn(both, self.kvwatch(command, url, "--table=settings", status=1))
        self.assertRaisesRegex(RuntimeError, both, self.cluster.sql, self.kvwatch("install", url, "--table=settings", "--sql"))
        self.kvwatch("install", url, "--table=public.settings")
        for flags in [[], ["--table=public.settings"], ["--prefix=settings/port"], ["--columns=settings=value"]]:
            self.assertIn('"key":"settings/port"', self.kvwatch("tail", url, "--once", *flags))
        self.assertIn('"key":"settings/port"', self.kvwatch("tail", f"{url}&schema=public", "--once", "--table=settings"))

    def test_refused_source_logs_why_it_cannot_reopen(self):
        tail = self.tail(f"{self.url}?search_path=shop,public", "--table=settings", "--where=value=80")
        self.cluster.sql("""BEGIN; SET ROLE app; CREATE SCHEMA shop; CREATE TABLE shop.settings(id int PRIMARY KEY);
            ALTER TABLE settings ALTER value TYPE numeric; COMMIT""")
        tail.says("settings is ambiguous")
        self.cluster.sql("DROP TABLE shop.settings")
        tail.says("(?s)is ambiguous.*live again")

    def test_a_new_index_costs_no_round_trip(self):
        link = Link(f"127.0.0.1:{self.cluster.port}")
        self.addCleanup(link.stop)
        self.kvwatch("install", self.url, "--table=settings")
        tail = self.tail(f"postgres://postgres@{link.address}/postgres", "--table=settings")
        self.cluster.sql("INSERT INTO settings VALUES ('workers', 4)")
        tail.line()
        link.requests.clear()
        self.cluster.sql("CREATE UNIQUE INDEX ON settings(value)")
        # The follower reads the columns' constraints within a probe, which it sends anyway.
        eventually(lambda: b"confkey[" in b"".join(link.requests))
        read = [request for request in b"".join(link.requests).split(b"\0") if b"confkey[" in request]
        self.assertEqual([b"SELECT pg_current_snapshot()" in request for request in read], [True])

    def test_a_new_unique_index_changes_no_keys(self):
        self.cluster.sql("""
            SET ROLE app;
            CREATE TABLE coupons(serial int NOT NULL, code text NOT NULL UNIQUE);
            ALTER TABLE coupons REPLICA IDENTITY FULL
        """)
        self.kvwatch("install", self.url, "--table", "coupons")
        tail = self.tail(self.url)
        for code, migration in [("a", "CREATE UNIQUE INDEX ON coupons(serial)"), ("b", "ALTER TABLE coupons RENAME code TO c")]:
            self.cluster.sql(migration)
            self.assertEqual(tail.json("type"), ("reset",))
            self.cluster.sql(f"INSERT INTO coupons VALUES ({ord(code)}, '{code}')")
            while (key := tail.json("key")[0]) != f"coupons/{code}":
                self.assertEqual(key, "coupons/a")

    def first_row(self, *arguments):
        tail = self.tail(self.url, "--state", *arguments)
        return tail, [tail.json("row") for _ in range(3)][1][0]

    def test_advised_flag_outlasts_a_column_list(self):
        self.cluster.sql("SET ROLE app; ALTER TABLE settings ADD hash text; CREATE PUBLICATION kvwatch_a FOR TABLE settings (name, value)")
        advice = re.search("only a column list hides.*?`(.*?)`", self.kvwatch("tail", self.url, "--once", status=1))[1]
        self.assertEqual(self.first_row(*advice.split())[1], {"name": "port", "value": 80})
        self.kvwatch("status", self.url)
        self.kvwatch("install", self.url, "--table", "settings")
        self.kvwatch("remove", self.url)
        self.assertEqual(self.first_row("--table", "settings", *advice.split())[1], {"name": "port", "value": 80})

    def test_list_that_is_narrower_than_grants_is_refused(self):
        self.cluster.sql("""
            CREATE ROLE narrow LOGIN PASSWORD 'a'; SET ROLE app; ALTER TABLE settings ADD hash text, ADD other int;
            GRANT SELECT (name, value, hash) ON settings TO narrow; CREATE PUBLICATION kvwatch_a FOR TABLE settings (name, value)
        """)
        self.addCleanup(self.cluster.sql, "DROP OWNED BY narrow; DROP ROLE narrow")
        tail = ["tail", self.cluster.url("narrow:a"), "--table", "settings", "--once"]
        self.assertRegex(self.kvwatch(*tail, status=1), "only a column list hides.*--columns.*grant")
        self.cluster.sql("SET ROLE app; REVOKE SELECT (hash) ON settings FROM narrow")
        self.assertIn('"row":{"name":"port","value":80}', self.kvwatch(*tail))

    def test_hidden_columns_take_no_memory(self):
        self.cluster.sql("ALTER TABLE settings ADD old int, ADD large text DEFAULT repeat('x', 4000)")
        flags = ["--columns", "Settings=VALUE,old", "--max-size", "1000"]
        # The first one polls.
        for chosen in ["--prefix=settings/p", "--key=settings=value"]:
            tail, row = self.first_row(chosen, *flags)
            self.assertEqual(row, {"name": "port", "value": 80, "old": None})
            self.kvwatch("install", self.url, "--table", "settings")
        self.cluster.sql("ALTER TABLE settings DROP old; UPDATE settings SET value = 81")
        while tail.json("row") != ({"name": "port", "value": 81},):
            pass
        self.assertIn("name, value, large", self.kvwatch("tail", self.url, "--columns", "settings=valeu", status=1))

    def test_tail_prints_each_commit_and_leaves_no_slot(self):
        self.kvwatch("install", self.url, "--table", "settings")
        tail = self.tail(self.url)
        self.cluster.sql("UPDATE settings SET value = 81; COMMIT; UPDATE settings SET value = 82")
        self.assertEqual(
            [tail.json("type", "revision", "row") for _ in range(2)],
            [("put", "1", {"name": "port", "value": 81}), ("put", "2", {"name": "port", "value": 82})],
        )
        self.assertEqual(self.cluster.slots(), 1)
        tail.kill()
        eventually(lambda: self.cluster.slots() == 0)

    def test_serve_sends_the_state_and_changes(self):
        self.kvwatch("install", self.url, "--table", "settings")
        pairs = f"host=127.0.0.1 port={self.cluster.port} dbname=postgres user=app"
        server = self.serve(pairs, "--table", "settings", env={"PGPASSWORD": "right-secret"})
        tail = self.tail(server.url, "--table", "settings", "--state")
        self.assertEqual([tail.json("key") for _ in range(3)], [(None,), ("settings/port",), (None,)])
        self.cluster.sql("INSERT INTO settings VALUES ('workers', 4)")
        self.assertEqual(tail.json("type", "row"), ("put", {"name": "workers", "value": 4}))
        self.assertEqual(httpx.get(f"{server.url}/readyz", timeout=LIMIT).text, "live\n")
        self.assertEqual(server.terminate(), 0)

    def start_reader(self):
        """Starts each command with a role of its own, and a relay. Returns the password file and the commands."""
        self.cluster.sql("CREATE ROLE reader LOGIN PASSWORD 'old'; GRANT SELECT ON settings TO reader")
        self.addCleanup(self.cluster.sql, "DROP OWNED BY reader; DROP ROLE reader")
        passwords = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory())) / "pgpass"
        passwords.touch(0o600)
        passwords.write_text("*:*:*:reader:old\n")
        source = [f"{self.cluster.url('reader')}?passfile={passwords}", "--table", "settings", "--state"]
        server = self.serve(*source[:-1])
        relay = self.serve(server.url, "--table", "settings")
        run = self.start(KVWATCH, "run", *source, "--", "cat")
        run.says("watching")
        followers = [run, self.tail(*source), self.tail(*source, "--key", "settings=value")]
        return passwords, [server, relay], followers

    def assert_outlast(self, servers, followers, refusal, remedy):
        for command in [servers[0], *followers]:
            command.says(refusal)
        for server in servers:
            eventually(lambda url=server.url: httpx.get(f"{url}/readyz", timeout=LIMIT).text == "refused\n")
            self.assertEqual(httpx.get(f"{server.url}/livez", timeout=LIMIT).status_code, 200)
            self.assertNotIn("port", httpx.get(f"{server.url}/events", timeout=LIMIT).text)
        # This request waits for several seconds, in which the commands keep trying.
        answer = httpx.get(f"{servers[0].url}/v1/watch?state=true", timeout=LIMIT).text
        self.assertEqual(answer, 'event: end\nretry: 1000\ndata: {"reason":"refused"}\n\n')
        self.cluster.sql("INSERT INTO settings VALUES ('late', 1)")
        remedy()
        eventually(lambda: httpx.get(f"{servers[1].url}/readyz", timeout=LIMIT).text == "live\n")
        for command in [*followers, self.tail(servers[1].url, "--table", "settings", "--state")]:
            while command.json("row") != ({"name": "late", "value": 1},):
                pass

    def test_commands_outlast_late_grants(self):
        _, servers, followers = self.start_reader()
        # As `pg_restore --clean` does.
        self.cluster.sql("SET ROLE app; DROP TABLE settings; CREATE TABLE settings(name text PRIMARY KEY, value integer)")
        self.assert_outlast(servers, followers, "may not read", lambda: self.cluster.sql("GRANT SELECT ON settings TO reader"))

    def test_commands_outlast_a_late_password(self):
        passwords, servers, followers = self.start_reader()
        self.cluster.sql("ALTER ROLE reader PASSWORD 'new'")
        self.cluster.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'reader'")
        self.assert_outlast(servers, followers, "authentication failed", lambda: passwords.write_text("*:*:*:reader:new\n"))

    def test_replicas_that_are_behind_keep_serving(self):
        self.kvwatch("install", self.url, "--table", "settings")
        source = [self.url, "--table", "settings", "--stale-after", "2s"]
        servers, tail = [self.serve(*source), self.serve(*source, "--key", "settings=value")], self.tail(*source)
        client = self.enterContext(httpx.Client(timeout=LIMIT))
        senders = [int(it) for it in self.cluster.sql("SELECT active_pid FROM pg_replication_slots").split()]
        try:
            for sender in senders:
                os.kill(sender, signal.SIGSTOP)
            self.cluster.sql("UPDATE settings SET value = 81")
            time.sleep(2)
            for server in servers:
                self.assertEqual(client.get(f"{server.url}/readyz").status_code, 503)
                self.assertEqual(client.get(f"{server.url}/readyz?exclude=fresh").status_code, 200)
                age = re.search(r"(?m)^kvwatch_source_age_seconds (.*)", client.get(f"{server.url}/metrics").text)
                self.assertGreaterEqual(float(age[1]), 2)
                with client.stream("GET", f"{server.url}/v1/watch?state=true") as events:
                    opening = "".join(iter(events.iter_lines().__next__, "event: ready"))
                self.assertRegex(opening, '"stale":true.*port')
            tail.says("stale")
        finally:
            for sender in senders:
                os.kill(sender, signal.SIGCONT)
        self.assertEqual(tail.json("type", "revision"), ("put", "1"))
        for server in servers:
            eventually(lambda url=server.url: client.get(f"{url}/readyz").text == "live\n")
            self.assertNotIn("opening it again", "".join(server.messages))

    def test_refused_password_is_not_printed(self):
        url = self.cluster.url("app:wrong-secret")
        for command in [["tail"], ["serve", "--listen", 0], ["install"], ["status"], ["remove"]]:
            with self.subTest(command[0]):
                message = self.kvwatch(*command, url, "--table", "settings", status=1)
                self.assertRegex(message, "password authentication failed.*PGPASSWORD")
                self.assertNotIn("wrong-secret", message)

    def create_role(self, name, options=""):
        self.cluster.sql(f"CREATE ROLE {name} {options}; GRANT SELECT ON settings TO {name}")
        self.addCleanup(self.cluster.sql, f"DROP OWNED BY {name}; DROP ROLE {name}")

    def test_variable_holds_the_connection_string(self):
        tail = self.tail("env:SHOP_URL", "--table", "settings", "--state", env={"SHOP_URL": self.url})
        self.assertEqual([tail.json("key") for _ in range(2)], [(None,), ("settings/port",)])
        self.assertIn("SHOP_URL is not set", self.kvwatch("status", "env:SHOP_URL", status=1))
        self.assertNotIn("right-secret", self.kvwatch("status", f"env:{self.url}", status=1))

    def test_login_that_switches_roles_gets_a_slot(self):
        self.kvwatch("install", self.url, "--table", "settings")
        self.create_role("owner")
        self.create_role("member", "LOGIN REPLICATION PASSWORD 'a' IN ROLE owner")
        self.cluster.sql("ALTER ROLE member SET role = owner")
        url = self.cluster.url("member:a")
        self.assertIn("through a slot", self.kvwatch("status", url))
        self.tail(url)
        eventually(lambda: self.cluster.rows("SELECT pid FROM pg_stat_replication WHERE usename = 'member' AND state = 'streaming'"))

    def test_status_predicts_the_refusal_by_row_security(self):
        self.kvwatch("install", self.url, "--table", "settings")
        self.create_role("tenant", "LOGIN REPLICATION PASSWORD 'a'")
        self.cluster.sql("ALTER TABLE settings ENABLE ROW LEVEL SECURITY")
        url = self.cluster.url("tenant:a")
        for tables in [[], ["--table", "settings"]]:
            status = self.kvwatch("status", url, *tables)
            self.assertRegex(status, "are refused\n  because row-level security applies to table settings")
        self.assertIn("row-level security applies to table settings", self.kvwatch("tail", url, status=1))
        self.cluster.sql(status.split("`")[1])
        self.assertIn("through a slot", self.kvwatch("status", url))
        self.tail(url)

    def test_replaced_large_table_names_the_lost_publication(self):
        self.kvwatch("install", self.url, "--table", "settings")
        source = [self.url, "--table", "settings"]
        tail = self.tail(*source)
        # Long names make few rows exceed the limit of polling.
        columns = "".join(f", c{nth:060} int" for nth in range(100))
        self.cluster.sql(f"""
            SET ROLE app; DROP TABLE settings; CREATE TABLE settings(id int PRIMARY KEY {columns});
            INSERT INTO settings SELECT generate_series(1, 6000)
        """)
        tail.says("has no publication.*kvwatch install.*exceed")
        self.assertRegex(self.kvwatch("tail", *source, status=1), "exceed.*has no publication.*kvwatch install")

    def test_remove_names_the_owner_of_the_publication(self):
        self.kvwatch("install", self.cluster.url(), "--table", "settings")
        self.addCleanup(self.kvwatch, "remove", self.cluster.url())
        message = self.kvwatch("remove", self.url, status=1)
        self.assertIn("belongs to role postgres", message)
        self.assertNotIn("table's owner", message)

    def test_status_names_the_edit_of_a_publication(self):
        self.cluster.sql("SET ROLE app; CREATE TABLE other(id int PRIMARY KEY)")
        for edit, effect in [
            ("SET TABLE settings WHERE (name <> '')", "row filter"),
            ("SET TABLE settings WHERE (value > 0)", "row filter"),
            ("SET (publish = 'insert')", "does not publish all"),
            ("SET (publish_via_partition_root = false)", "lacks publish_via"),
            ("ADD TABLE other", "other tables"),
        ]:
            self.kvwatch("install", self.url, "--table", "settings")
            name = self.cluster.sql("SELECT pubname FROM pg_publication")
            self.cluster.sql(f"ALTER PUBLICATION {name} {edit}")
            for tables in [[], ["--table", "settings"]]:
                status = self.kvwatch("status", self.url, *tables)
                self.assertRegex(status, f"because publication {name} of table settings was edited.*{effect}")
                self.assertNotIn("no publication", status)
                self.assertEqual("updates and deletes of table settings fail" in status, "value" in edit)
            self.assertEqual(f"stays in publication {name}" in self.kvwatch("remove", self.url), "ADD" in edit)

    def test_printed_sql_installs_and_removes(self):
        def script(command, *tables, query=""):
            # The login would be refused, if the command connected.
            return self.kvwatch(command, self.cluster.url("nobody") + query, "--sql", *[f"--table={name}" for name in tables])

        def migrate(sql):
            self.assertNotRegex(sql, r"[%?]|(?<!:):\w")
            self.cluster.sql(f"SET ROLE app; SET search_path = shop; {sql}")
            return re.findall(r"(?m)^  (.*): published", self.kvwatch("status", self.url))

        odd = 'shop."A\'$$"'
        self.cluster.sql(f"""
            SET ROLE app; CREATE SCHEMA shop; CREATE TABLE keyless(id int) PARTITION BY LIST (id);
            CREATE SCHEMA other; CREATE TABLE other.u(id int PRIMARY KEY);
            CREATE TABLE shop.plans(id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE {odd}(id int PRIMARY KEY)
        """)
        install = script("install", "settings", "plans", odd)
        self.assertEqual(migrate(install + install), ["settings", "shop.A'$$", "shop.plans"])
        self.assertEqual(len(self.cluster.rows("TABLE pg_publication")), 3)
        self.assertRaisesRegex(RuntimeError, "ERROR: +table public.keyless needs", migrate, script("install", "keyless"))
        self.assertRaisesRegex(RuntimeError, '"missing" does not exist', migrate, script("install", "missing"))
        self.assertEqual(migrate(script("remove", "plans", odd, "missing")), ["settings"])
        self.assertIn("other.u", migrate(script("install", "u", query="?search_path=other") + "TABLE plans"))
        self.assertNotIn("other.u", migrate(script("remove", "u", query="?options=-c+search_path%3Dother")))
        self.assertEqual(migrate(script("remove")), [])
        self.assertEqual(self.cluster.sql("SELECT count(*) FROM settings"), "1")
        self.assertIn("for PostgreSQL", self.kvwatch("remove", self.cluster.directory / "app.db", "--sql", status=1))
