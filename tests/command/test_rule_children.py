"""Children compare with a set, and aliases test their table's `where`. Each edit that a refusal prints works."""

import itertools
import json
import os
import random
import shlex
import subprocess

import teams
import tracker
from edits import apply, printed_edits
from grant_oracle import SqliteOracle
from grant_rules import USERS, VISITOR, RuleSet, Tables, draw_claims
from processes import KVWATCH, LIMIT
from teams import token
from tracker import (
    ANN,
    BOB,
    BY_TEAM,
    COMMENTS,
    CY,
    EVE,
    MEMBERS,
    PUBLIC,
    as_flags,
    comment,
    insert,
    issue,
)

OWN = "grant accounts.auth=token.sub"
ME = ["set me=accounts", "grant me.auth=token.sub"]
TODOS = "grant issues.owner=accounts.id"
FEED = ["grant issues", "where issues.sharing=public", "alias feed=issues"]
# Each has private rows below the parent `accounts`.
FILES = {
    "an owner": [OWN, TODOS],
    "a guarded child": [OWN, f"{TODOS} if token.sub!=NULL"],
    "an owner's rule on a set": [*ME, TODOS],
    "a team": [MEMBERS, "grant accounts.team=members.project_id", TODOS, COMMENTS],
    "a claim that names the row": ["grant accounts.id=token.account", f"{TODOS} if token.aal=aal2"],
}
ADDED = [
    "grant accounts",
    "public accounts",
    "grant accounts if listed=1",
    "public accounts if listed=1",
    "grant accounts if token.is_anonymous=false",
    "grant accounts.org=token.org",
]


class Files:
    def write_rules(self, lines):
        file = self.directory / "app.rules"
        file.write_text("\n".join(lines))
        return f"rules {file}"

    def refusals(self, lines):
        """Returns the edits of each refusal, and none if the rules start."""
        line = [KVWATCH, "serve", self.source, *as_flags([self.write_rules(lines)]), "--explain=visitor"]
        done = subprocess.run(line, capture_output=True, text=True, timeout=LIMIT, check=False)
        refusals = printed_edits(done.stderr)
        self.assertEqual(done.returncode, 1 if refusals else 0, "\n".join([*lines, done.stderr]))
        return refusals


class Edits(Files):
    def setUp(self):
        super().setUp()
        self.commit("CREATE TABLE accounts(id integer PRIMARY KEY, auth text, org text, team integer, listed integer, tag text)")
        self.commit(insert("accounts", id=1, auth=ANN, org="acme", listed=1), insert("accounts", id=2, auth=BOB, listed=0))
        self.commit(issue(1, owner=1, sharing="public"), issue(2, owner=2), comment(1), comment(2, 2))
        self.install("accounts")

    def rows(self, table, *subs):
        """Returns the primary keys that each user gets."""
        keys = [self.state(sub and token(sub=sub)) or [] for sub in subs]
        return ["".join(key[-1] for key in own if key.startswith(f"{table}/")) for own in keys]

    def serve_each_edit(self, *lines):
        (edits,) = self.refusals(lines)
        for edit in edits:
            self.serve_rules(self.write_rules(apply(lines, edit)))
            yield edit
            self.server.terminate()


class BothDatabases(Edits):
    def test_edits_offer_each_set_and_rule(self):
        lines = [*ME, "key accounts=", "grant accounts if listed=1", "grant accounts.org=token.org", TODOS]
        served = [("stranger" in edit.effect, self.rows("issues", ANN, BOB, EVE), self.rows("accounts", EVE)) for edit in self.serve_each_edit(*lines)]
        expected = [(False, ["1", "2", ""]), (True, ["1", "1", "1"]), (False, ["", "", ""]), (True, ["1", "1", "1"])]
        self.assertEqual(served, [(*children, ["1"]) for children in expected])

    def test_an_edit_keeps_an_implied_key(self):
        for edit in self.serve_each_edit(*ME, OWN, TODOS):
            self.assertEqual(self.granted(ANN), ["accounts/'7',1", "issues/1,1"], edit)

    def test_edits_keep_quoted_names_and_composite_keys(self):
        self.commit('CREATE TABLE "Board"(tenant integer, "boardId" integer, "ownerId" text, tag text, PRIMARY KEY(tenant, "boardId"))')
        self.commit(f"""INSERT INTO "Board" VALUES(3, 1, '{ANN}', 'a # b'), (3, 2, '{BOB}', 'c')""")
        name = "Board" if self.source == self.file else '"Board"'
        self.install("clock", "issues", name)
        board = [f"key {name}=", f'grant {name}."ownerId"=token.sub', f"grant {name} if {name}.tag='a # b'"]
        child = ["key issues=", f'grant issues.project_id={name}.tenant and issues.owner={name}."boardId"']
        served = [self.rows("issues", BOB) + self.rows("Board", BOB) for _ in self.serve_each_edit(*board, *child)]
        self.assertEqual(served, [["2", "12"], ["1", "12"], ["12", "12"]])

    def test_edits_keep_rows_with_empty_keys(self):
        self.commit("CREATE TABLE pages(slug text, locale text, owner text, tag text, PRIMARY KEY(slug, locale))")
        self.commit(f"INSERT INTO pages VALUES('', 'de', '{ANN}', 'a'), ('a,b', '', '{ANN}', 'b')")
        self.install("clock", "pages", "notes")
        lines = ["key pages=", "grant pages.owner=token.sub", "grant pages if tag=open", "key notes=", "grant notes.org=pages.slug and notes.tag=pages.locale"]
        self.serve_rules(self.write_rules(apply(lines, self.refusals(lines)[0][-1])))
        ann, bob = readers = self.readers(ANN, BOB)
        self.assertEqual([list(ann.tags()), bob.tags()], [["pages/'',de", "pages/a%2Cb,''"], {}])
        moved = self.effects(readers, f"UPDATE pages SET owner = '{BOB}' WHERE slug = ''")
        self.assertEqual(moved, [{"pages/'',de": None}, {"pages/'',de": "a"}])


class PostgresTest(BothDatabases, tracker.Postgres):
    pass


class ChildrenTest(BothDatabases, tracker.Sqlite):
    def test_no_added_rule_opens_a_child(self):
        for (name, lines), added in itertools.product(FILES.items(), ADDED):
            with self.subTest(file=name, added=added):
                self.assertIn("its children must compare with a set", self.refusal(*lines, "key accounts=", added))

    def test_one_rule_needs_no_set(self):
        self.serve_rules(OWN, TODOS, COMMENTS, "alias names=accounts", "grant names")
        self.assertEqual(self.rows("comments", ANN, BOB, EVE), ["1", "2", ""])

    def test_a_later_rule_leaves_edited_children_private(self):
        lines = ["key accounts=", OWN, "grant accounts.org=token.org", TODOS]
        edited = apply(lines, self.refusals(lines)[0][0])
        for added in ADDED:
            self.serve_rules(*edited, added)
            self.assertEqual(self.rows("issues", ANN, EVE), ["1", ""])
            self.server.terminate()

    def test_edits_of_three_generations_combine(self):
        accounts = [*ME, "key accounts=", OWN, "public accounts if listed=1"]
        issues = ["key issues=", TODOS, "public issues.owner=accounts.id"]
        lines = [*accounts, *issues, "key comments=", COMMENTS, "public comments.issue_id=issues.id", "grant votes.comment_id=comments.id"]
        refusals = self.refusals(lines)
        self.assertEqual([len(edits) for edits in refusals], [4, 3, 3])
        for edits in itertools.product(*refusals):
            self.assertEqual(self.refusals(apply(lines, *edits)), [])

    def test_public_children_stay_public(self):
        lines = ["key accounts=", OWN, "public accounts if listed=1", TODOS, "public comments.id=accounts.id"]
        served = [self.rows("issues", BOB, EVE) + self.rows("comments", None) for _ in self.serve_each_edit(*lines)]
        self.assertEqual(served, [["2", "", "1"], ["1", "1", "1"], ["12", "1", "1"]])

    def test_an_edit_keeps_the_ignored_columns(self):
        lines = [*ME, OWN, f"{TODOS} if across project_id"]
        self.assertEqual(self.refusals(lines)[0][0].added, ["grant issues.owner=me.id if across project_id"])

    def test_children_wait_for_a_partial_key(self):
        self.commit(
            "CREATE TABLE boards(tenant integer, slug text, is_open integer, PRIMARY KEY(tenant, slug))",
            "CREATE TABLE pins(id integer PRIMARY KEY, tenant integer, slug text, FOREIGN KEY(tenant, slug) REFERENCES boards)",
        )
        boards, rule = ["key boards=", "public boards if is_open=1", "public boards if is_open=2"], "public pins.slug=boards.slug"
        said = self.refusal(*boards, rule)
        self.assertNotIn("Choose one edit", said)
        self.assertIn(f"`{rule} if across tenant`", said)
        lines = [*boards, f"{rule} if across tenant"]
        (edits,) = self.refusals(lines)
        self.assertEqual([self.refusals(apply(lines, edit)) for edit in edits], [[], [], []])

    def test_a_parent_may_be_a_membership_too(self):
        self.commit(insert("notes", id=1, org="acme"))
        for _ in self.serve_each_edit(*ME, OWN, TODOS, "grant notes.org=accounts.org"):
            self.assertEqual(self.rows("notes", ANN, BOB) + self.rows("issues", ANN, BOB), ["1", "", "1", "2"])

    def test_offers_no_set_that_would_not_start(self):
        circular = ["set open=accounts", "grant open.id=accounts.id if listed=1"]
        for lines in [circular, [*ME, "grant me if listed=1", "grant tasks.project_id=issues.project_id"]]:
            self.assertEqual([edit.effect[:19] for edit in self.serve_each_edit(OWN, TODOS, *lines)], ["1. Follow all rules"])

    def test_an_alias_is_no_way_around(self):
        lines = [*ME, "alias names=accounts", "grant names", "grant issues.owner=names.id"]
        self.assertEqual([self.rows("issues", ANN, EVE) for _ in self.serve_each_edit(*lines)], [["1", ""], ["12", "12"]])

    def test_children_keep_the_where_of_their_alias(self):
        alias = ["where feed.sharing=private", "key feed=", "grant feed.owner=token.account", "grant feed"]
        served = [self.rows("comments", EVE) + self.rows("feed", EVE) for _ in self.serve_each_edit(*FEED, *alias, "grant comments.issue_id=feed.id")]
        self.assertEqual(served, [["", "2"], ["2", "2"], ["2", "2"]])

    def test_the_same_row_needs_no_tenant(self):
        self.commit("CREATE TABLE boards(tenant integer, id integer, PRIMARY KEY(tenant, id))")
        self.commit("CREATE TABLE cards(board integer, n integer, tenant integer, tag text, PRIMARY KEY(board, n), FOREIGN KEY(tenant, board) REFERENCES boards)")
        lines = ["key cards=", "grant cards.tag=token.sub", "grant cards", "key issues=", "grant issues.project_id=cards.board and issues.owner=cards.n"]
        self.assertEqual([self.refusals(apply(lines, edit)) for edit in self.refusals(lines)[0]], [[]] * 3)

    def test_flags_get_flags_to_paste(self):
        lines = [MEMBERS, "key issues=", BY_TEAM, PUBLIC, COMMENTS]
        edit = printed_edits(self.refusal(*lines))[0][-1]
        kept = [line for line in lines if f"--{line}" not in edit.removed]
        self.server = self.serve(self.source, *as_flags(kept), *shlex.split(" ".join(edit.added)), *self.keys())
        self.assertEqual(self.rows("comments", ANN, EVE), ["12", "1"])


class PublicChildrenTest(Edits, tracker.ReadOnly):
    """Without triggers, a parent needs no primary key."""

    def test_children_of_any_column_need_a_set(self):
        for nth, (key, column) in enumerate([(", PRIMARY KEY(id)", "slug"), (", PRIMARY KEY(id, at)", "id"), ("", "slug")]):
            boards = f"boards{nth}"
            self.commit(f"CREATE TABLE {boards}(id integer, at integer, slug integer, is_open integer, tag text{key})")
            self.commit(f"INSERT INTO {boards} VALUES(1, 1, 1, 1, ''), (2, 2, 2, 0, '')")
            lines = [f"key {boards}=", f"public {boards} if is_open=1", f"public issues.owner={boards}.{column}"]
            self.assertEqual(self.refusals(lines), [])
            served = [self.rows("issues", None) + self.rows(boards, None) for _ in self.serve_each_edit(*lines, f"public {boards}")]
            self.assertEqual(served, [["1", "12"], ["12", "12"], ["12", "12"]])

    def test_edits_of_a_keyless_grandparent_start(self):
        self.commit("CREATE TABLE boards(slug integer, is_open integer, tag text)", "INSERT INTO boards VALUES(1, 1, ''), (2, 0, '')")
        boards = ["key boards=", "public boards if is_open=1", "public boards if is_open=2", "set pinned=boards", "public pinned if tag=pin"]
        lines = [*boards, "key issues=", "public issues.owner=boards.slug", "public issues if tag=pin", "public comments.issue_id=issues.id"]
        refusals = self.refusals(lines)
        for edits in itertools.product(*refusals):
            self.assertEqual(self.refusals(apply(lines, *edits)), [])
        self.serve_rules(self.write_rules(apply(lines, *[edits[-1] for edits in refusals])))
        self.assertEqual([self.rows(table, None) for table in ["boards", "issues", "comments"]], [["1"], ["1"], ["1"]])


class AliasTest(Edits, tracker.Sqlite):
    def test_refuses_an_alias_whoever_reads_it(self):
        for lines in [
            ["public feed"],
            ["grant feed if token.role=editor"],
            [MEMBERS, "grant feed.project_id=members.project_id"],
            ["key feed=", "public feed if sharing=public", "grant feed.owner=token.sub"],
            ["grant feed.owner=issues.id"],
        ]:
            self.assertEqual(self.refusals([*FEED, *lines])[0][0].added, ["where feed.sharing=public"])

    def test_a_test_or_the_same_row_is_enough(self):
        for lines in [["grant feed", "where feed.sharing=public"], ["grant feed if sharing=public"], ["grant feed.id=issues.id"]]:
            self.serve_rules(*FEED, *lines)
            self.assertEqual(self.rows("feed", EVE), ["1"])

    def test_a_set_of_an_alias_tests_too(self):
        (edits,) = self.refusals([*FEED, "set all=feed", "grant all", "grant feed.id=all.id"])
        self.assertEqual(edits[0].added, ["where all.sharing=public"])

    def test_only_the_alias_gains_rows(self):
        seen = ["set seen=issues", "grant seen", "grant comments.issue_id=seen.id"]
        for more in [["where issues.deleted_at=NULL"], ["where issues.sharing=team"], ["where issues.sharing=team", "where seen.sharing!=NULL"]]:
            served = [[self.rows(table, EVE)[0] for table in ["issues", "comments", "feed"]] for _ in self.serve_each_edit(*FEED, *seen, *more, "grant feed")]
            self.assertEqual(served, [["1", "1", "1"], ["1", "1", "12"]])

    def test_two_aliases_share_one_refusal(self):
        self.commit(issue(3, sharing="public", deleted_at="today"))
        lines = [*FEED, "grant feed if deleted_at=NULL", "where issues.deleted_at=NULL", "alias trash=issues", "grant trash if sharing=public"]
        served = []
        for edit in self.serve_each_edit(*lines):
            self.assertIn("`feed` and `trash`", edit.effect)
            served.append([self.rows(table, EVE)[0] for table in ["issues", "feed", "trash"]])
        self.assertEqual(served, [["1", "1", "1"], ["1", "12", "13"]])

    def test_several_values_move_only_with_a_key(self):
        self.commit("CREATE TABLE seats(owner text, role text)")
        lines = ["where seats.role=a", "where seats.role=b", "grant seats.owner=token.sub", "alias mates=seats", "grant mates"]
        self.assertRegex(self.refusal(*lines), "'mates.role=b'\n  To get .* a primary key")

    def test_both_edits_work_for_memberships(self):
        self.commit("UPDATE members SET tag = 'owner' WHERE id IN (1, 2)", insert("people", id=7), insert("people", id=9))
        mates = [MEMBERS, BY_TEAM, "alias mates=members", "grant mates.project_id=members.project_id", "grant people.id=mates.user_id"]
        for roles in [["owner"], ["owner", "editor"]]:
            lines = [*mates, *[f"where members.tag={role}" for role in roles]]
            served = [self.rows("people", ANN) + self.rows("issues", ANN, CY) for _ in self.serve_each_edit(*lines)]
            self.assertEqual(served, [["7", "12", ""], ["79", "12", ""]])


class DrawnTest(Files, teams.SqliteTeams):
    """RULE_FILES=n draws more files. SQL judges the rules as they were before the edit."""

    def draw(self, refused):
        for seed in range(int(os.environ.get("RULE_FILES", "25"))):
            numbers = random.Random(seed)
            rules = RuleSet(numbers, is_simple=False, has_visitors=seed % 3 > 0, refused=refused)
            tables = Tables(numbers, rules, has_arrays=False)
            self.source = self.file = self.directory / f"{seed}.db"
            self.database = self.enterContext(self.connect())
            self.commit("CREATE TABLE clock(id integer PRIMARY KEY)", *[tables.create(table, table) for table in tables.types], *tables.fill(numbers))
            yield numbers, SqliteOracle(self.database, rules, tables), [f"{flag} {value}" for flag, value in rules.lines()]

    def assert_same_rows(self, numbers, oracle, lines):
        users = [claims for user in USERS * 3 if not oracle.failed_requirements(claims := draw_claims(numbers, user))]
        readers = users + [VISITOR] * oracle.rules.has_visitors
        self.server = self.serve(self.source, *as_flags([self.write_rules(lines)]), "--jwt-key-file", self.secret, "--jwt-audience=kvwatch")
        for claims, grant in zip(readers, oracle.grants(readers, {table: table for table in oracle.tables.types}), strict=True):
            rows = tracker.Reader(self.stream(token(**claims) if claims else None)).rows
            self.assertEqual({key: json.loads(row) for key, row in rows.items()}, grant.rows, "\n".join(lines))
        self.server.terminate()

    def test_edits_start_and_the_last_changes_nothing(self):
        count = 0
        for numbers, oracle, lines in self.draw("children"):
            refusals = self.refusals(lines)
            for edits in refusals:
                others = [numbers.choice(other) for other in refusals if other is not edits]
                for edit in edits:
                    self.assertEqual(self.refusals(apply(lines, edit, *others)), [], "\n".join(lines))
                    count += 1
            if refusals:
                self.assert_same_rows(numbers, oracle, apply(lines, *[edits[-1] for edits in refusals]))
        print(f"{count} edits have started")
        self.assertGreater(count, 25)

    def test_moving_a_where_changes_nothing(self):
        count = 0
        for numbers, oracle, lines in self.draw("children and aliases"):
            # The edit of an alias may give its table a set, or keep the children waiting.
            while refusals := self.refusals(lines):
                count += "Move the `where`" in refusals[0][-1].effect
                lines = apply(lines, *[edits[-1] for edits in refusals])
            self.assert_same_rows(numbers, oracle, lines)
        self.assertGreater(count, 2)
