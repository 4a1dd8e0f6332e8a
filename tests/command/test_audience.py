"""What the start says about the rows that anybody can read."""

import re

import teams
from manual.pages import example
from teams import token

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

    def test_personal_rules_print_nothing(self):
        self.assertEqual(self.audience(*OWNED, "set admin=people", "grant admin.id=token.sub", "grant notes if admin"), {})

    def test_children_of_a_public_parent_are_named(self):
        self.assertEqual(self.audience(OPEN, OWNED[-1]), {"visitor": "projects", "stranger": "projects, tasks"})

    def test_sets_are_followed_but_not_listed(self):
        self.assertEqual(self.audience("set open=projects", "public open", "grant tasks.project_id=open.id"), {"stranger": "tasks"})

    def test_conditions_on_claims_are_named(self):
        rules = ["set seen=projects", "grant seen.tag=token.sub", "grant seen if token.role=member", "grant projects.id=seen.id"]
        rules += ["grant tasks.project_id=seen.id", "grant notes.id=tasks.id if token.plan!=NULL"]
        role = "token.role=member"
        self.assertEqual(self.audience(*rules)["stranger"], f"notes (if token.plan!=NULL and {role}), projects (if {role}), tasks (if {role})")
        self.assertIn(f"tasks (if token.level=1 or {role})", self.audience(*rules, "grant seen if token.level=1")["stranger"])

    def test_manual_keeps_only_the_invoices_private(self):
        self.commit("DROP TABLE projects", "CREATE TABLE projects(id integer PRIMARY KEY, owner text, is_public integer)")
        self.commit("INSERT INTO projects VALUES(1, 'ann', 1), (2, 'ann', 0)")
        for table in ["invoices", "releases"]:
            self.commit(f"CREATE TABLE {table}(id integer PRIMARY KEY, project integer)", f"INSERT INTO {table} VALUES(1, 1), (2, 2)")
        self.install("projects", "invoices", "releases")
        self.start_with(example("docs/browser/reference/grants.md", "grant invoices"))
        for reader in [None, token(sub="eve")]:
            self.assertEqual(self.state(reader), ["projects/1", "releases/1,1"])
        self.assertEqual(len(self.state(token(sub="ann"))), 6)
        self.assertEqual(self.said("warning.*"), [])
