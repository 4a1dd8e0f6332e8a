"""The `key` of a table with rules."""

import teams
from teams import token


class SqliteTest(teams.SqliteTeams):
    def test_one_rule_takes_any_key(self):
        self.commit("INSERT INTO members(id, user_id, project_id) VALUES(1, 7, 1), (2, 7, 2)")
        self.commit("INSERT INTO tasks VALUES(1, 1, 'c'), (2, 2, 'a'), (3, 3, 'd'), (4, 2, 'b')")
        self.serve_with("--grant members.user_id=token.sub --key members= --alias feed=tasks --grant feed.project_id=members.project_id --key feed=tag")
        self.assertEqual(self.state(token(sub=7), prefix="members/"), ["members/1", "members/2"])
        self.assertEqual(self.state(token(sub=1)), [])
        stream = self.stream(token(sub=7), rows='{"table":"feed","last":2}')
        self.assertEqual(stream.until("ready"), ["feed/b,4", "feed/c,1"])
        self.commit("INSERT INTO tasks VALUES(5, 3, 'e'), (6, 1, 'f')")
        self.assertEqual(stream.until("changes"), ["feed/f,6"])

    def test_quotes_work_wherever_a_column_is_named(self):
        self.commit('CREATE TABLE vote(id integer PRIMARY KEY, "userId" integer, "createdAt" text, "isOpen" integer)')
        columns = ['--columns=id,"userId","createdAt","isOpen"'] if self.source == self.file else []
        self.kvwatch("install", self.source, "--table=vote", *columns)
        self.serve_with('--grant vote."userId"=token.sub --key vote="userId","createdAt" --where vote."isOpen"=1 --columns vote="userId","createdAt"')
        stream = self.stream(token(sub=7), rows='{"table":"vote","where":{"userId":7}}')
        self.assertEqual(stream.until("ready"), [])
        self.commit("""INSERT INTO vote VALUES(1, 7, 'today', 1), (2, 8, 'today', 1), (3, 7, 'today', 0)""")
        self.assertEqual(stream.until("changes"), ["vote/7,today,1"])
        for source in [self.source, self.serve(self.source, "--table=vote").url]:
            printed = self.kvwatch("tail", source, "--once", '--key=vote="createdAt"', '--where="userId"=8')
            self.assertIn('"vote/today,2"', printed)
            self.assertNotIn('"vote/today,1"', printed)


class PostgresTest(SqliteTest, teams.PostgresTeams):
    pass
