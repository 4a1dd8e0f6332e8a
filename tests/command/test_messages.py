"""What a command says about its source, also when derived keys add a second hub."""

import teams
from processes import eventually

FLAGS = ["--table tasks", "--key tasks=project_id", "--grant tasks"]


class BothDatabases:
    def await_task(self, number):
        self.commit(f"INSERT INTO tasks(id) VALUES({number})")
        eventually(lambda: any(key.endswith(str(number)) for key in self.state("operator") or []))

    def test_a_migration_is_explained_once(self):
        for number, flags in enumerate(FLAGS):
            with self.subTest(flags):
                self.serve_with(flags)
                self.commit(f"ALTER TABLE tasks ADD extra{number} int")
                self.await_task(number)
                self.assertEqual(self.server.terminate(), 0)
                said = "".join(self.server.messages)
                self.assertEqual(said.count(self.EXPLANATION), 1, said)
                self.assertNotIn("missing", said)

    def test_a_lost_table_is_reported_once(self):
        for number, flags in enumerate(FLAGS):
            with self.subTest(flags):
                self.serve_with(flags)
                self.commit("ALTER TABLE tasks RENAME TO aside")
                self.server.says(self.LOSS)
                self.commit("ALTER TABLE aside RENAME TO tasks")
                self.await_task(number)
                self.assertEqual(self.server.terminate(), 0)
                said = "".join(self.server.messages)
                self.assertEqual(said.count(self.LOSS), 1, said)


class SqliteTest(BothDatabases, teams.SqliteTeams):
    EXPLANATION = "must read the rows again"
    LOSS = "was dropped or renamed"


class PostgresTest(BothDatabases, teams.PostgresTeams):
    EXPLANATION = "the schema has changed"
    LOSS = "no table"
