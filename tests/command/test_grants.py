"""The rules of `--grant`, the beginning of a grant, the types of its values, `--columns`, and the limits of a user."""

import json

import httpx
import teams
from processes import KVWATCH, LIMIT, eventually
from teams import RULES, token
from users import bearer

ANN = "INSERT INTO members(id, user_id, project_id) VALUES(1, 7, 3)"
TASKS = "--grant members.user_id=token.sub --grant tasks.project_id=members.project_id"
KEY = "--key tasks=project_id"


def task(id, project=3):
    return f"INSERT INTO tasks(id, project_id) VALUES({id}, {project})"


def claim(*projects, **claims):
    return token(kvwatch={"rows": [{"table": "tasks", "where": {"project_id": id}} for id in projects]}, **claims)


def rewound(stream):
    return stream.bookmark.split("-")[0] + "-0"


class BothDatabases:
    def test_a_missing_table_grants_nothing(self):
        self.commit(ANN, "INSERT INTO members(id, user_id, project_id) VALUES(2, 8, 3)")
        self.serve_with(TASKS)
        before = self.stream(token(sub="7"))
        self.assertEqual(before.until("ready"), ["members/7,1"])
        for statement in ["ALTER TABLE members RENAME TO former", "DELETE FROM former WHERE id = 1", task(1)]:
            self.commit(statement)
        self.server.says("members")
        during = self.stream(token(sub="7"))
        self.commit("ALTER TABLE former RENAME TO members")
        eventually(lambda: self.state(token(sub="8")) == ["members/8,2", "tasks/3,1"])
        self.assertEqual(self.state(token(sub="7")), [])
        before.until("end")
        during.until("ready")
        self.assertNotIn("tasks/3,1", before.text + during.text)

    def test_a_rewritten_table_ends_its_grants_first(self):
        self.commit(ANN)
        self.serve_with(TASKS)
        stream = self.stream(token(sub="7"))
        stream.until("ready")
        # PostgreSQL describes a table before its first change, and that causes a check anyway.
        self.commit(task(1))
        stream.until("changes")
        self.commit(*self.remove_members_unseen(), task(2))
        self.assertNotIn("tasks/3,2", stream.until("end"))

    def test_values_convert_without_any_row(self):
        self.serve_with(KEY)
        stream = self.stream(claim("3"))
        self.assertIn('"keys":"prefix=tasks/3%2C"', stream.text)
        self.assertEqual(stream.until("ready"), [])
        self.commit(task(1))
        self.assertEqual(stream.until("changes"), ["tasks/3,1"])

    def test_where_takes_booleans(self):
        self.commit(ANN, "INSERT INTO members(id, active) VALUES(2, false)")
        for word, id in [("true", 1), ("FALSE", 2)]:
            output = self.kvwatch("tail", self.source, "--once", "--key", "members=active", "--where", f"active={word}")
            self.assertEqual([f'"id":{it}' in output for it in [id, 3 - id]], [True, False], output)

    def test_columns_hide_values_and_their_changes(self):
        self.commit("INSERT INTO people(id, tag) VALUES(1, 'ann')")
        flags = [self.source, "--table", "people", "--columns", "People=TAG", "--state"]
        followers = [self.tail(*flags), self.start(KVWATCH, "run", *flags, "--", "cat")]
        for follower in followers:
            self.assertEqual([follower.json("row") for _ in range(3)][1], ({"id": 1, "tag": "ann"},))
        self.commit("UPDATE people SET password = 'new'")
        self.commit("UPDATE people SET tag = 'bob'")
        for follower in followers:
            self.assertEqual(follower.json("row"), ({"id": 1, "tag": "bob"},))
            follower.terminate()

    def test_a_renamed_listed_column_warns(self):
        tail = self.tail(self.source, "--table", "people", "--columns", "people=tag")
        self.commit("ALTER TABLE people RENAME tag TO name", "INSERT INTO people(id, name) VALUES(1, 'ann')")
        tail.says("`people` no longer have the column `tag`")

    def test_rules_follow_a_change_of_type(self):
        self.commit("INSERT INTO notes(id, org) VALUES(1, '7')")
        self.serve_with("--grant notes.org=token.sub")
        self.assertEqual([self.state(token(sub=sub)) for sub in ["7", 7]], [["notes/'7',1"], []])
        self.commit("DROP TABLE notes", "CREATE TABLE notes(id integer PRIMARY KEY, org integer)", "INSERT INTO notes VALUES(1, 7)")
        eventually(lambda: self.state(token(sub="7")) == ["notes/7,1"], lambda: self.server.messages)

    def test_a_lost_granting_column_is_awaited(self):
        self.commit(ANN)
        self.serve_with(TASKS)
        stream = self.stream(token(sub="7"))
        self.commit("ALTER TABLE members RENAME project_id TO other", task(1))
        self.assertNotIn("tasks/3,1", stream.until("end"))
        self.server.says("until the tables fit the rules again.*no column `project_id`")
        self.commit("ALTER TABLE members RENAME other TO project_id")
        eventually(lambda: "tasks/3,1" in (self.state(token(sub="7")) or []), lambda: self.server.messages)


class SqliteTest(BothDatabases, teams.SqliteTeams):
    def remove_members_unseen(self):
        triggers = dict(self.sql("SELECT name, sql FROM sqlite_master WHERE type = 'trigger' AND tbl_name = 'members'"))
        return [*[f"DROP TRIGGER {name}" for name in triggers], "DELETE FROM members", *triggers.values()]


class ReadOnlyTest(SqliteTest):
    def install(self, *tables):
        pass


class PostgresTest(BothDatabases, teams.PostgresTeams):
    def remove_members_unseen(self):
        return ["ALTER TABLE members ALTER user_id TYPE bigint USING 8"]

    def test_unknown_enum_labels_warn(self):
        self.commit("CREATE TYPE phase AS ENUM('open', 'a,\"é')", "CREATE DOMAIN step AS phase", "ALTER TABLE tasks ADD phase step")
        output = self.kvwatch("tail", self.source, "--once", "--key", "tasks=phase", "--where", "phase=opne", "--where", "phase=open")
        self.assertIn('no label "opne": choose among open, a,"é', output)
        self.assertEqual(output.count("no label"), 1)
        self.serve_with("--alias todo=tasks --grant todo --where todo.phase=open")
        self.commit("ALTER TYPE phase RENAME VALUE 'open' TO 'new'")
        self.server.says('no label "open": choose among new')

    def test_only_a_uuid_has_no_case(self):
        id = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
        self.commit("ALTER TABLE tasks ALTER project_id TYPE uuid USING NULL", task(1, repr(id)), f"INSERT INTO notes VALUES(1, '{id}')")
        self.serve_with("--grant tasks.project_id=token.sub --grant notes.org=token.sub")
        self.assertEqual(self.state(token(sub=id.upper())), [f"tasks/{id},1"])


class RuleTest(teams.SqliteTeams):
    def test_only_active_members_get_their_project(self):
        others = "INSERT INTO members VALUES(2, 8, 3, false, NULL, ''), (3, 9, 3, true, 'today', '')"
        self.commit(ANN, others, task(1), task(2, 30), "INSERT INTO people(id) VALUES(7), (9), (70)")
        self.serve_with(RULES)
        self.assertEqual(self.state(token(sub="7")), ["members/7,1", "people/7,7", "tasks/3,1", "teammates/3,1", "teammates/3,2"])
        for sub in ["8", "9", "007", "7.0", " 7", 7.5, None, True, {"id": 7}, [[7]], ""]:
            self.assertEqual(self.state(claim(3, sub=sub)), [], sub)

    def test_requests_are_intersected_with_the_grant(self):
        self.commit(ANN, task(1), task(2), task(3, 30), "INSERT INTO notes(id) VALUES(1)")
        self.serve_with(f"{TASKS} --table notes")
        self.server.says("no user gets rows of `notes`")
        self.assertIn('"keys":"prefix=members/&prefix=tasks/"', self.stream(token(sub="7")).text)
        for query, keys in [
            ({"prefix": "tasks/3"}, ["tasks/3,1", "tasks/3,2"]),
            ({"from": "tasks/3,2"}, ["tasks/3,2"]),
            ({"prefix": ["notes/", "members/"]}, ["members/7,1"]),
            ({"rows": json.dumps({"table": "tasks", "where": {"project_id": 30}})}, []),
        ]:
            self.assertEqual(self.state(token(sub="7"), **query), keys)
        self.assertEqual(self.stream(token(sub="7"), prefix="task/").status, 403)
        self.assertEqual(len(self.state("operator")), 5)

    def test_only_other_keys_end_a_grant(self):
        self.commit(ANN)
        self.serve_with(TASKS)
        first = self.stream(token(sub="7"), prefix="tasks/")
        first.until("ready")
        self.commit("UPDATE members SET tag = 'seen'", task(1))
        self.assertEqual(first.until("changes"), ["tasks/3,1"])
        first.close()
        self.commit("UPDATE members SET id = 2, tag = 'away'", task(2))
        eventually(lambda: "tasks/3,2" in self.state("operator"))
        second = self.stream(token(sub="7"), prefix="tasks/", after=first.bookmark)
        self.assertEqual(second.until("changes"), ["tasks/3,2"])
        self.commit(task(3), "DELETE FROM members")
        self.assertEqual(second.until("end"), [])
        self.assertNotIn("reset", first.seen + second.seen)

    def test_a_lost_team_begins_a_grant(self):
        self.serve_with(TASKS)
        streams = {sub: self.stream(token(sub=sub)) for sub in "78"}
        for stream in streams.values():
            stream.until("ready")
            stream.close()
        self.commit(ANN)
        # Otherwise both commits may become one revision.
        eventually(lambda: self.state(token(sub="7")))
        self.commit("DELETE FROM members", task(1))
        eventually(lambda: self.state("operator") == ["tasks/3,1"])
        resumed = [self.stream(token(sub=sub), after=stream.bookmark) for sub, stream in streams.items()]
        self.assertEqual([stream.next()[0] == "reset" for stream in resumed], [True, False])

    def test_other_values_replace_the_state(self):
        self.commit(task(1, 1), task(2, 2))
        self.serve_with("--grant tasks.project_id=token.https://app.example/claims.teams")
        bookmark = ""
        for projects in [[1, 2], [1], [2], [1], []]:
            stream = self.stream(token(sub="7", **{"https://app.example/claims": {"teams": projects}}), after=bookmark)
            self.assertEqual(stream.until("ready"), [f"tasks/{id},{id}" for id in projects])
            bookmark = stream.bookmark

    def test_the_rust_client_follows_its_grant(self):
        self.commit(task(1))
        self.serve_with(TASKS)
        tail = self.tail(self.server.url, "--state", env={"KVWATCH_TOKEN": token(sub="7")})
        for statement, keys in [("SELECT 1", []), (ANN, ["members/7,1", "tasks/3,1"]), ("DELETE FROM members", [])]:
            self.commit(statement)
            expected = [("reset", None), *[("state", key) for key in keys], ("ready", None)]
            self.assertEqual([tail.json("type", "key") for _ in expected], expected)

    def test_a_large_row_reaches_each_member(self):
        self.commit(ANN, "INSERT INTO members(id, user_id, project_id) VALUES(2, 8, 3)")
        self.serve_with(TASKS)
        tails = [self.tail(self.server.url, "--table", "tasks", env={"KVWATCH_TOKEN": token(sub=sub)}) for sub in "78"]
        self.commit(f"INSERT INTO tasks VALUES(1, 3, '{'x' * 20_000}')")
        self.assertEqual([len(tail.json("row")[0]["tag"]) for tail in tails], [20_000] * 2)

    def test_numeric_converts_and_empty_text_matches_nothing(self):
        self.commit("CREATE TABLE bills(id integer PRIMARY KEY, owner decimal)", "INSERT INTO bills VALUES(1, '7'), (2, '')")
        self.serve_with("--grant bills.owner=token.owners")
        self.assertEqual(self.state(token(owners=["7", ""])), ["bills/7,1"])

    def test_an_email_counts_only_if_verified(self):
        self.commit("INSERT INTO notes(id, org) VALUES(1, 'ann@example.com')")
        self.serve_with("--grant notes.org=token.email")
        states = [self.state(token(email="ann@example.com", email_verified=it)) for it in [True, "true", False, None]]
        self.assertEqual([len(state) for state in states], [1, 0, 0, 0])

    def test_too_many_prefixes_name_their_rule(self):
        self.serve_with("--max-user-memory 1MiB " + " ".join(f"--grant {table}.id=token.ids" for table in teams.TABLES))
        refusal = self.stream(token(ids=list(range(1700))))
        self.assertIn("too many groups", refusal.text)
        self.server.says("tasks.id=token.ids gives this user more than 10000")

    def test_mistakes_fail_the_start(self):
        for status, remedy, flags in [
            (2, "TABLE.COLUMN=token.CLAIM", "--grant tasks=project_id"),
            (2, "users can change", "--grant notes.org=token.user_metadata.org"),
            (1, "choose among id, org, tag", "--grant notes.owner=token.sub"),
            (1, "no column `org`", f"{TASKS} --grant notes.org=members.org"),
            (1, "same type", f"{TASKS} --grant notes.org=members.id"),
            (1, "`members` has no rule", "--grant tasks.project_id=members.project_id --table members"),
            (1, "--key tasks=", f"{TASKS} --grant TASKS"),
            (1, "cycle", "--grant tasks.id=notes.id --grant notes.id=tasks.id"),
            (1, "no column `projectid`", f"{TASKS} --key tasks=projectid"),
            (1, "cannot be hidden", f"{TASKS} --columns tasks=tag"),
            (1, "cannot be hidden", f"{TASKS} --columns members=user_id"),
            (1, "TABLE.COLUMN=VALUE", f"{TASKS} --where member.active=true"),
            (1, "no column `status`", f"{TASKS} --where members.status=active"),
            (1, "true, false or NULL", f"{TASKS} --where members.active=yes"),
            (1, "`mates` has no rule", f"{TASKS} --alias mates=members"),
            (1, "--columns others=", "--grant people --columns people=tag --alias others=people --grant others"),
            (1, "check the spelling", "--table people --columns peple=tag"),
        ]:
            self.assertIn(remedy, self.kvwatch("serve", *self.flags(flags), "--listen", 0, status=status))
        for remedy, flags in [("--jwt-key-url", []), ("--jwt-audience", ["--jwt-key-file", self.secret])]:
            self.assertIn(remedy, self.kvwatch("serve", self.file, "--grant", "tasks", "--listen", 0, *flags, status=1))
        self.source = self.serve(self.file, "--table", "tasks").url
        self.assertIn("the database itself", self.kvwatch("serve", *self.flags("--grant tasks"), "--listen", 0, status=1))


class PastTest(teams.SqliteTeams):
    def replays_deleted_rows(self, flags, old, new, *statements):
        """Whether the token `new` gets a row that was deleted before its first request."""
        self.serve_with(flags)
        if old:
            self.state(old)
        self.commit(task(1))
        eventually(lambda: self.state("operator"))
        self.commit("DELETE FROM tasks")
        self.commit(task(2), *statements)
        eventually(lambda: "tasks/3,2" in self.state("operator"))
        own = self.stream(new)
        own.until("ready")
        forged = self.stream(new, after=rewound(own))
        while "tasks/3,2" not in forged.text:
            self.assertNotEqual(forged.next()[0], "end")
        self.assertNotEqual("reset" in forged.seen, "tasks/3,1" in forged.text)
        return "tasks/3,1" in forged.text

    def test_a_reused_id_has_no_past(self):
        self.assertFalse(self.replays_deleted_rows(KEY, None, claim(3)))

    def test_another_sub_has_no_past(self):
        self.assertFalse(self.replays_deleted_rows(KEY, claim(3, sub="old"), claim(3, sub="new")))

    def test_a_new_member_has_no_past(self):
        self.assertFalse(self.replays_deleted_rows(TASKS, token(sub="7"), token(sub="7"), ANN))

    def test_the_same_sub_is_the_same_account(self):
        self.assertTrue(self.replays_deleted_rows(KEY, claim(3, sub="3"), claim(3, sub="3")))

    def test_without_sub_the_values_are_the_account(self):
        self.assertTrue(self.replays_deleted_rows(KEY, claim(3), claim(3)))

    def test_a_claim_without_rows_is_empty(self):
        self.commit(task(1))
        self.serve_with(KEY)
        self.assertEqual(self.state(claim()), [])


class LimitTest(teams.SqliteTeams):
    def test_short_intervals_count_as_many_streams(self):
        self.serve_with(KEY)
        for nth, fast in enumerate([{"progress": 10}, {"headers": {"kvwatch-proof-interval": "10"}}]):
            for own, last in [(claim(3, sub=str(nth)), 429), (claim(3), 200)]:
                streams = [self.stream(own, **fast) for _ in range(11)]
                self.assertEqual([stream.status for stream in streams], [200] * 10 + [last])
                for stream in streams:
                    stream.close()

    def test_a_user_cannot_take_all_streams(self):
        self.serve_with(f"{KEY} --max-user-streams 2")
        for own, last in [("operator", 200), (claim(3), 429), (claim(3, sub="a"), 429), (claim(3, sub="b"), 429)]:
            streams = [self.stream(own) for _ in range(3)]
            self.assertEqual([stream.status for stream in streams], [200, 200, last])
        self.assertIn("--max-user-streams", streams[2].text)
        self.server.says("--max-user-streams")
        metrics = httpx.get(f"{self.server.url}/metrics", headers=bearer("operator"), timeout=LIMIT).text
        self.assertIn("kvwatch_http_user_refusals_total 3\n", metrics)
        streams[0].close()
        eventually(lambda: self.stream(own).status == 200)

    def test_a_grant_counts_before_the_body_arrives(self):
        self.serve_with("--grant tasks.id=token.ids --max-user-memory 64KiB")
        self.assertEqual(self.stream(token(ids=list(range(100))), headers={"content-length": "9"}).status, 429)

    def test_large_requests_count_as_memory(self):
        self.serve_with(f"{KEY} --max-user-memory 64KiB")
        for large in [{"_": "x" * 40_000}, {"headers": {"cookie": "x" * 40_000}}, {"headers": {"content-length": "40000"}}]:
            self.assertEqual(self.stream(claim(3), **large).status, 429)
        self.assertEqual(self.stream(claim(3)).status, 200)

    def test_selectors_count_as_memory(self):
        self.serve_with(f"{KEY} --max-user-memory 1MiB")
        keys = [f"tasks/3,{id}" for id in range(1000)]
        streams = [self.stream(claim(3, sub=sub), key=keys) for sub in "aab"]
        self.assertEqual([stream.status for stream in streams], [200, 429, 200])
        self.assertRegex(streams[1].text, r"--max-user-memory.*would take \d+ with this one.*fewer groups")
        self.assertEqual(self.stream(claim(3, sub="a")).status, 200)
