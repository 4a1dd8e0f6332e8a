"""The commands beside SQLite migrations that change what a table or a column means."""


import httpx
from processes import KVWATCH, LIMIT, eventually
from users import UsersTest, claims_of, sign

REPLACE_TABLE = [
    "ALTER TABLE todos RENAME TO audit",
    "CREATE TABLE todos(id INTEGER PRIMARY KEY, user_id integer, title text)",
    "INSERT INTO audit VALUES(2, 7, 'foreign')",
]


class MigrationTest(UsersTest):
    def assert_stays_private(self, *migration):
        """Runs a migration whose rows have the title `foreign`. User 7 must get none, live or in a replay."""
        self.commit(self.upsert(1, 7, "first"))
        url = self.serve_users().url
        client = self.follow(url, lambda: sign(claims_of(7)))
        before = eventually(lambda: client.after)
        self.commit("BEGIN IMMEDIATE", *migration)
        self.commit("INSERT INTO todos(id, user_id, title) VALUES(9, 7, 'last')")
        eventually(lambda: "todos/7,9" in client.rows, lambda: client.received)
        replay = self.follow(url, lambda: sign(claims_of(7)), before)
        eventually(lambda: "todos/7,9" in replay.rows, lambda: replay.received)
        self.assertNotIn("foreign", "".join(client.received + replay.received))

    def test_a_replaced_column_leaks_no_row(self):
        self.assert_stays_private(
            "ALTER TABLE todos RENAME COLUMN user_id TO author",
            "ALTER TABLE todos ADD COLUMN user_id integer",
            "INSERT INTO todos(id, author, user_id, title) VALUES(2, 7, 8, 'foreign')",
        )

    def test_a_replaced_table_leaks_no_row(self):
        self.assert_stays_private(*REPLACE_TABLE)

    def test_a_restart_replays_no_doubtful_row(self):
        server = self.serve(self.file, "--table", "todos")
        client = self.follow(server.url, lambda: "unused")
        before = eventually(lambda: client.after)
        client.stop()
        server.terminate()
        self.commit("BEGIN IMMEDIATE", *REPLACE_TABLE)
        url = self.serve(self.file, "--table", "todos").url
        self.commit(self.upsert(9, 7, "last"))
        replay = self.follow(url, lambda: "unused", before)
        eventually(lambda: "todos/9" in replay.rows, lambda: replay.received)
        self.assertNotIn("foreign", "".join(replay.received))

    def test_a_dropped_table_keeps_its_last_rows(self):
        self.commit(self.upsert(1, 7, "first"))
        self.kvwatch("install", self.file, "--table", "settings")
        tables = ["--table", "todos", "--table", "settings"]
        server, tail = self.serve(self.file, *tables), self.tail(self.file, *tables, "--state")
        self.sql("DROP TABLE todos")
        for command in [server, tail]:
            command.says("todos.*kvwatch remove")
        eventually(lambda: httpx.get(f"{server.url}/readyz", timeout=LIMIT).text == "stale\n")
        self.set("a", 1)
        while tail.json("key") != ("settings/a",):
            pass
        relayed, keys = self.tail(server.url, "--state"), set()
        while not keys >= {"settings/a", "todos/1"}:
            keys.update(relayed.json("key"))

    def test_a_resumed_state_outlasts_a_dropped_table(self):
        self.kvwatch("install", self.file, "--table", "settings")
        line = [self.file, "--state", "--position"]
        for name in ["once", "running"]:
            self.kvwatch("tail", *line, self.directory / name, "--once")
        tail = self.tail(*line, self.directory / "running")
        self.sql("DROP TABLE todos")
        tail.says("todos.*kvwatch remove")
        # The first write may share the revision of the migration's lag.
        eventually(lambda: self.set("a", 1) or "settings/a" in "".join(tail.lines.queue))
        self.assertIn("todos", self.kvwatch("tail", *line, self.directory / "once", "--once", status=1))

    def test_a_restart_keeps_a_reset_postponed(self):
        self.kvwatch("install", self.file, "--table", "settings")
        flags = [self.file, "--state", "--position", self.directory / "position"]
        self.kvwatch("tail", *flags, "--once")
        self.sql("ALTER TABLE todos RENAME TO aside")
        tail = self.tail(*flags)
        eventually(lambda: '"torn":true' in flags[-1].read_text())
        tail.terminate()
        self.set("a", 1)
        run = self.start(KVWATCH, "run", *flags, "--", "cat")
        self.assertEqual(run.json("type", "key"), ("put", "settings/a"))
        self.sql("ALTER TABLE aside RENAME TO todos")
        self.assertEqual([run.json("type"), run.json("type", "key")], [("reset",), ("state", "settings/a")])

    def test_serve_waits_for_a_table_after_a_restore(self):
        whole, partial = self.directory / "whole", self.directory / "partial"
        self.copy(self.file, whole)
        with self.connect(partial) as connection:
            connection.execute("CREATE TABLE other(id)")
        server = self.serve(self.file, "--table", "todos")
        for suffix in ["-wal", "-shm"]:
            self.file.with_name(self.file.name + suffix).unlink(missing_ok=True)
        partial.replace(self.file)
        server.says("stale: .*no table `todos`")
        self.copy(whole, self.file)
        eventually(lambda: httpx.get(f"{server.url}/readyz", timeout=LIMIT).text == "live\n")

    def test_run_names_a_lost_key(self):
        self.sql("CREATE TABLE codes(country text NOT NULL, value)")
        self.sql("CREATE UNIQUE INDEX by_country ON codes(country)")
        self.kvwatch("install", self.file, "--table", "codes")
        self.sql("DROP INDEX by_country")
        # The second start finds nothing to repair.
        for _ in range(2):
            run = self.start(KVWATCH, "run", self.file, "--table", "codes", "--", "true")
            run.says("codes.*unique index")
            run.says("watching")
            run.terminate()
