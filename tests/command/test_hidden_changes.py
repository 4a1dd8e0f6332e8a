"""`--grant` on SQLite, while an index or a trigger that comes and goes hides the removal of a member."""

import teams
from teams import token

RULES = "--grant members.user_id=token.sub --grant tasks.project_id=members.project_id"
TASK = "INSERT INTO tasks(id, project_id) VALUES(2, 3)"


class HiddenChangeTest(teams.SqliteTeams):
    def stream_of_a_member(self):
        self.commit("INSERT INTO members(id, user_id, project_id) VALUES(1, 7, 3)")
        self.serve_with(RULES)
        stream = self.stream(token(sub="7"))
        stream.until("ready")
        return stream

    def assert_ends_the_grant_first(self, *statements):
        stream = self.stream_of_a_member()
        self.commit(*statements, TASK)
        self.assertNotIn("tasks/3,2", stream.until("end"))

    def test_a_passing_unique_index_leaks_nothing(self):
        self.assert_ends_the_grant_first(
            "CREATE UNIQUE INDEX passing ON members(project_id)",
            "REPLACE INTO members(id, user_id, project_id) VALUES(2, 8, 3)",
            "DROP INDEX passing",
        )

    def test_a_passing_trigger_leaks_nothing(self):
        self.assert_ends_the_grant_first(
            "CREATE TRIGGER passing AFTER DELETE ON members BEGIN SELECT RAISE(IGNORE); END",
            "DELETE FROM members",
            "DROP TRIGGER passing",
        )

    def test_a_plain_index_resets_no_user(self):
        stream = self.stream_of_a_member()
        resets = stream.text.count("reset")
        self.commit("CREATE INDEX plain ON tasks(project_id)", TASK)
        self.assertEqual(stream.until("changes"), ["tasks/3,2"])
        self.assertEqual(stream.text.count("reset"), resets)
