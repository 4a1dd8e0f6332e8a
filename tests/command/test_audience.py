"""What the start says about the rows that anybody can read."""

import re

import teams
from manual.pages import example
from teams import token
from tracker import as_flags

OWNED = ["key projects=", "key tasks=", "grant projects.tag=token.sub", "grant tasks.project_id=projects.id"]
OPEN = "public projects if tag=open"


class AudienceTest(teams.SqliteTeams):
    def start_with(self, *lines):
        (self.directory / "rules").write_text("\n".join(lines))
        self.serve_with(f"--rules={self.directory / 'rules'} --jwt-audience kvwatch")

    def said(self, pattern):
        self.server.terminate()
        return re.findall(pattern, "".join(self.server.messages))

    def audience(self, *lines):
        self.start_with(*lines)
        return dict(self.said(r"a (visitor|stranger).* may read rows of: (.*)"))

    def named(self, *lines, status=0):
        """Returns the table of each rule that gets a warning or is refused."""
        said = self.kvwatch("serve", self.source, *as_flags(lines), "--explain=visitor", status=status)
        return sorted(re.findall(r"--grant (\w+)\.", said))

    def test_personal_rules_print_nothing(self):
        self.assertEqual(self.audience(*OWNED, "set admin=people", "grant admin.id=token.sub", "grant notes if admin"), {})

    def test_children_of_a_public_parent_are_named(self):
        self.assertEqual(self.audience(OPEN, OWNED[-1]), {"visitor": "projects", "stranger": "projects, tasks"})

    def test_sets_are_followed_but_not_listed(self):
        self.assertEqual(self.audience("set open=projects", "public open", "grant tasks.project_id=open.id"), {"stranger": "tasks"})

    def test_conditions_on_claims_are_named(self):
        rules = [*OWNED, "grant projects if token.role=member", "grant notes.id=tasks.id if token.plan!=NULL"]
        role = "token.role=member"
        self.assertEqual(self.audience(*rules)["stranger"], f"notes (if token.plan!=NULL and {role}), projects (if {role}), tasks (if {role})")
        self.assertIn(f"tasks (if token.level=1 or {role})", self.audience(*rules, "grant projects if token.level=1")["stranger"])

    def test_a_child_is_refused_and_a_grandchild_warns(self):
        self.assertEqual(self.named(*OWNED, OPEN, "grant notes.id=tasks.id", status=1), ["tasks"])
        self.assertEqual(self.named(*OWNED, "public projects", status=1), ["tasks"])
        for test in ["token.sub!=NULL", "people"]:
            guarded = [*OWNED[:-1], f"{OWNED[-1]} if {test}", "grant people.id=token.sub"]
            self.assertEqual(self.named(*guarded, OPEN, "grant notes.id=tasks.id"), ["notes"])

    def test_only_an_equal_public_rule_ends_the_refusal(self):
        self.assertEqual(self.named(*OWNED, OPEN, "public tasks.project_id=projects.id"), [])
        self.assertEqual(self.named(*OWNED, OPEN, "public tasks.project_id=projects.id if tag=done", status=1), ["tasks"])
        self.assertEqual(self.named(*OWNED, OPEN, "public tasks.id=projects.id", status=1), ["tasks"])

    def test_manual_spells_each_meaning_without_a_warning(self):
        self.commit("DROP TABLE projects", "CREATE TABLE projects(id integer PRIMARY KEY, owner text, is_public integer)")
        self.commit("INSERT INTO projects VALUES(1, 'ann', 1), (2, 'ann', 0)")
        for table in ["invoices", "reviews", "releases"]:
            self.commit(f"CREATE TABLE {table}(id integer PRIMARY KEY, project integer)", f"INSERT INTO {table} VALUES(1, 1), (2, 2)")
        self.install("projects", "invoices", "reviews", "releases")
        self.start_with(example("docs/browser/reference/grants.md", "grant invoices"))
        self.assertEqual(self.state(None), ["projects/1", "releases/1,1"])
        self.assertEqual(self.state(token(sub="eve")), ["projects/1", "releases/1,1", "reviews/1,1"])
        self.assertEqual(len(self.state(token(sub="ann"))), 8)
        self.assertEqual(self.said("warning.*"), [])
