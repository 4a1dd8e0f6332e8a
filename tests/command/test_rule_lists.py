"""Rules with `has`, on JSON arrays and on the arrays of PostgreSQL."""

import json
import uuid

import tracker
from tracker import (
    ANN,
    BOB,
    BY_TEAM,
    COMMENTS,
    CY,
    EVE,
    MEMBERS,
    SEEN,
    SEEN_BY_TEAM,
    comment,
    insert,
    issue,
    update,
)

READERS = "grant issues.reader_ids has token.sub"
LIMIT = 256
# Each is a user of its own, though a careless parser would find `a`, `b` or nobody in it.
ODD_NAMES = ["a,b", 'a"b', "a\\b", 'a","b', "{a}", " a", "a b", "A", "NULL", "null", "é", "a%2Cb", "a/b", "'a'", "a\\"]


class BothDatabases:
    def test_nested_lists_have_a_limit(self):
        issues = [issue(id, reader_ids=json.dumps(list(range(id * LIMIT, (id + 1) * LIMIT)))) for id in range(5)]
        self.commit(*issues, comment(1, tag="[0,1,2,3]"), comment(2, tag="[0,1,2,3,4]"))
        self.serve_rules(READERS, "grant comments.tag has issues.id")
        self.assertEqual([key for key in self.granted(ANN) if "comments" in key], ["comments/1"])
        self.logged("comments.tag has issues.id", "1024 groups")

    def test_a_list_grants_each_member_once(self):
        lists = ["[7]", '["7", 8]', '[7, "7", 7]', " [ 8 ,\n 7 ] ", "[]", None, '[70, "007", "7.0", 7.5, " 7", null, ""]', "[[7]]"]
        self.commit(*[issue(id, reader_ids=text) for id, text in enumerate(lists, 1)])
        self.serve_rules(READERS)
        for sub in [7, "7"]:
            self.assertEqual(self.granted(sub), ["issues/1", "issues/2", "issues/3", "issues/4"])
        self.assertEqual(self.granted(BOB), ["issues/2", "issues/4"])
        self.assertEqual([self.granted(sub) for sub in ["", None, "null"]], [[]] * 3)

    def test_json_strings_are_unescaped(self):
        self.commit(*[issue(id, reader_ids=json.dumps([name])) for id, name in enumerate(ODD_NAMES)])
        self.serve_rules(READERS)
        self.assertEqual([self.granted(name) for name in ODD_NAMES], [[f"issues/{id}"] for id in range(len(ODD_NAMES))])
        self.assertEqual(self.granted("a") + self.granted("b"), [])

    def test_a_new_reader_disturbs_no_other(self):
        self.commit(issue(1, reader_ids="[7, 8]"), comment(1))
        self.serve_rules(READERS, "columns issues=tag", COMMENTS)
        rows = {"issues/1": "issue", "comments/1,1": "comment"}
        effects = self.effects(self.readers(ANN, BOB, CY, EVE), update("issues", 1, reader_ids="[9, 7]"))
        self.assertEqual(effects, [{}, dict.fromkeys(rows), rows, {}])

    def test_a_list_meets_several_values(self):
        self.commit(issue(1, reader_ids="[3, 4]"), issue(2, reader_ids='["4", 5]'), issue(3, reader_ids="[5, 7]"))
        self.serve_rules("grant issues.reader_ids has token.teams")
        self.assertEqual(self.granted(EVE, teams=[3, 4]), ["issues/1", "issues/2"])
        self.serve_rules(MEMBERS, "grant issues.reader_ids has members.project_id")
        self.assertEqual([self.granted(sub) for sub in [ANN, CY, EVE]], [["issues/1"], ["issues/1", "issues/2"], []])

    def test_a_list_can_name_primary_keys(self):
        self.commit("INSERT INTO projects(id) VALUES(3), (4)", issue(1, reader_ids="[3, 4]"), issue(2, reader_ids="[4, 5]"))
        self.serve_rules(MEMBERS, "grant projects.id=members.project_id", "grant issues.reader_ids has projects.id")
        self.assertEqual(self.granted(ANN), ["issues/1", "projects/3,3"])
        self.commit("DELETE FROM projects WHERE id = 4")
        self.sync()
        self.assertEqual(self.granted(CY), ["issues/1", "projects/3,3"])

    def test_a_long_list_voids_only_its_rule(self):
        def readers(count):
            return json.dumps([10, *range(1000, 999 + count)])

        self.commit(issue(1, reader_ids=readers(LIMIT)), issue(2, 5, reader_ids="[10]"), comment(1))
        self.serve_rules(MEMBERS, "key issues=", "columns issues=tag", *SEEN, SEEN_BY_TEAM, "grant seen.reader_ids has token.sub")
        users, rows = self.readers(ANN, EVE), {"issues/1": "issue", "comments/1,1": "comment"}
        self.assertEqual(self.granted(str(998 + LIMIT)), sorted(rows))
        self.assertEqual(self.effects(users, update("issues", 1, reader_ids=readers(LIMIT + 1))), [{}, dict.fromkeys(rows)])
        self.logged("seen.reader_ids has token.sub", str(LIMIT))
        self.assertEqual(self.granted(EVE), ["issues/2"])
        self.assertEqual(self.effects(users, update("issues", 1, reader_ids=readers(LIMIT))), [{}, rows])

    def test_other_values_void_only_their_rule(self):
        values = ["10", '"10"', '{"10": 10}', "[10", "[10] and more", "10,11", "{10}"]
        self.commit(*[issue(id, reader_ids=text) for id, text in enumerate(values)], issue(9, reader_ids="[10]"))
        self.serve_rules(MEMBERS, "key issues=", BY_TEAM, READERS)
        self.assertEqual(self.granted(EVE), ["issues/9"])
        self.assertEqual(len(self.granted(ANN)), len(values) + 1)
        self.logged("issues.reader_ids has token.sub")


class SqliteTest(BothDatabases, tracker.Sqlite):
    pass


class PostgresTest(BothDatabases, tracker.Postgres):
    def serve_lists(self, type, *lists):
        """Issue n has the nth list."""
        self.commit(f"ALTER TABLE issues ALTER reader_ids TYPE {type} USING NULL")
        for id, members in enumerate(lists):
            self.database.execute(f"INSERT INTO issues(id, reader_ids) VALUES(%s, %s::{type})", (id, members))
        self.serve_rules(READERS)

    def test_quoted_members_of_arrays_stay_whole(self):
        self.serve_lists("text[]", *[["x", name, None, ""] for name in ODD_NAMES])
        self.assertEqual([self.granted(name) for name in ODD_NAMES], [[f"issues/{id}"] for id in range(len(ODD_NAMES))])
        self.assertEqual([self.granted(name) for name in ["a", "b", "", None]], [[]] * 4)
        # The log's text of an array takes another path than the first state's.
        readers = self.readers(*ODD_NAMES[:3], "a")
        effects = self.effects(readers, insert("issues", id=99, reader_ids=r'{"a,b","a\"b","a\\b"}', tag="new"))
        self.assertEqual(effects, [*[{"issues/99": "new"}] * 3, {}])

    def test_integer_arrays_convert_claims(self):
        self.serve_lists("bigint[]", "{8,7}", "[0:1]={7,8}", "{70,NULL,-7}", "{}")
        self.assertEqual([self.granted(sub) for sub in [7, "7", "007"]], [["issues/0", "issues/1"]] * 2 + [[]])
        self.assertEqual([self.granted(sub) for sub in ["-7", "0", "1"]], [["issues/2"], [], []])

    def test_text_arrays_match_no_number(self):
        self.serve_lists("varchar(9)[]", "{7}")
        self.assertEqual([self.granted(sub) for sub in ["7", 7]], [["issues/0"], []])

    def test_uuid_arrays_have_no_case(self):
        id = uuid.UUID("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11")
        self.serve_lists("uuid[]", [id])
        self.assertEqual([self.granted(sub) for sub in [str(id), str(id).upper(), id.hex]], [["issues/0"], ["issues/0"], []])

    def test_jsonb_holds_lists(self):
        self.serve_lists("jsonb", '["7", "é"]', "[8, 7]", '{"7": 7}', "7")
        self.assertEqual([self.granted(sub) for sub in [ANN, "é"]], [["issues/0", "issues/1"], ["issues/0"]])

    def test_a_long_array_voids_its_rule(self):
        self.serve_lists("integer[]", list(range(LIMIT)), list(range(LIMIT + 1)))
        self.assertEqual(self.granted(ANN), ["issues/0"])
        self.logged("issues.reader_ids has token.sub")
