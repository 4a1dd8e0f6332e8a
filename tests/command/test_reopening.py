"""What the commands read and keep, and which restores they outlast."""

import os

import httpx
from link import Link
from processes import KVWATCH, LIMIT, eventually, free_port
from test_run import RunTest


class ReopeningTest(RunTest):
    def test_a_resumed_state_reads_rows_only_when_needed(self):
        self.sql("INSERT INTO users(id) VALUES(1)")
        self.kvwatch("install", self.file, "--table", "users")
        self.kvwatch("tail", *self.resumable, "--state", "--once")
        tail = self.tail(*self.resumable, "--state")
        self.sql("ALTER TABLE users RENAME TO aside")
        # A follower that had read the rows would print them now.
        tail.says("their reset follows")
        eventually(lambda: self.set("a", 1) or "settings/a" in "".join(tail.lines.queue))
        self.assertNotIn("reset", "".join(tail.lines.queue))
        self.assertIn("torn", self.position.read_text())
        self.sql("ALTER TABLE aside RENAME TO users")
        while tail.json("type") != ("reset",):
            pass
        self.assertEqual([tail.json("key") for _ in range(2)], [("settings/a",), ("users/1",)])
        eventually(lambda: "torn" not in self.position.read_text())

    def test_a_first_state_waits_for_a_migration(self):
        migrate = self.start(KVWATCH, "migrate", self.file, "--", "sh", "-c", "echo begun; exec sleep 300")
        self.addCleanup(self.stop, migrate)
        migrate.line()
        run = self.start(KVWATCH, "run", self.file, "--whole-state", "--", "cat")
        run.says("waiting, because .* is being migrated")
        self.set("a", 1)
        migrate.terminate()
        self.assertEqual([run.json("type") for _ in range(3)], [("reset",), ("state",), ("ready",)])

    def test_a_waiting_server_answers_probes(self):
        port = free_port()
        server = self.start(KVWATCH, "serve", self.file, "--table", "late", "--wait-for-source", "--listen", port)
        server.says("waiting, because")
        client = self.enterContext(httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=LIMIT))
        self.assertEqual([client.get(path).status_code for path in ["/livez", "/readyz"]], [200, 503])
        self.sql("CREATE TABLE late(id PRIMARY KEY)")
        server.line()
        eventually(lambda: client.get("/readyz").status_code == 200)

    def test_a_remote_state_is_not_kept(self):
        link = Link(self.serve(self.file, "--table", "settings").url.removeprefix("http://"))
        self.addCleanup(link.stop)
        run = self.run_script(f"http://{link.address}", "--state", "--max-backlog", "1kB")
        before = b"".join(link.requests).count(b"state=true")
        self.set("large", "x" * 2000)
        run.says("exceeded --max-backlog")
        self.assertGreater(b"".join(link.requests).count(b"state=true"), before)

    def test_commands_outlast_an_unusable_restore(self):
        self.sql("PRAGMA journal_mode = DELETE")
        self.copy(self.file, "good")
        with self.connect("large") as connection:
            connection.executescript("CREATE TABLE settings(name PRIMARY KEY); INSERT INTO settings VALUES(zeroblob(2000))")
        flags = [self.file, "--table", "settings", "--max-size", "1kB"]
        commands = [self.tail(*flags, "--position", self.position), self.serve(*flags), self.run_script(*flags)]
        os.replace("large", self.file)
        for command in commands:
            command.says("refused: .*(needs the log|--max-size)")
        os.replace("good", self.file)
        for command in commands:
            command.says("(?s)refused: .*the source is live again")

    def test_a_restore_with_more_tables_gives_a_reset(self):
        self.sql("PRAGMA journal_mode = DELETE")
        self.copy(self.file, "wider")
        self.kvwatch("install", "wider", "--table", "users")
        run = self.run_script(*self.resumable)
        os.replace("wider", self.file)
        self.assertEqual(self.next_input(run)[0], "reset")
