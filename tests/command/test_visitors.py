"""`public` rules, and rows that are the same for everybody."""

import contextlib
import resource
import time

import httpx
import teams
from link import Link
from teams import token
from users import bearer

FORUM = """
key projects=
public projects if tag=open
grant projects.id=token.sub
set open=projects
public open if tag=open
public tasks.project_id=open.id
grant people
require token.aal=aal2
"""
PUBLIC = ["projects/1", "tasks/1,1"]


class SqliteTest(teams.SqliteTeams):
    def setUp(self):
        super().setUp()
        self.commit(
            "INSERT INTO projects VALUES(1, 'open'), (2, 'closed')",
            "INSERT INTO tasks VALUES(1, 1, ''), (2, 2, '')",
            "INSERT INTO people(id) VALUES(1)",
        )

    def rules(self, text):
        (self.directory / "rules").write_text(text)
        return f"--rules={self.directory / 'rules'}"

    def serve_rules(self, text=FORUM):
        self.serve_with(f"{self.rules(text)} --jwt-audience kvwatch")

    def explain(self, text, status=0):
        return self.kvwatch("serve", self.source, self.rules(text), "--explain=Visitor", status=status)

    def test_visitor_gets_only_public_rows(self):
        self.serve_rules()
        stream = self.stream(None)
        self.assertEqual(stream.until("ready"), PUBLIC)
        self.assertIn('"visitor":true', stream.text)
        self.assertNotIn("people", stream.text)
        self.commit("UPDATE projects SET tag = 'open' WHERE id = 2", "UPDATE people SET tag = 'new'")
        self.assertEqual(stream.until("changes"), ["projects/2", "tasks/2,2"])
        self.assertEqual(self.stream(None, prefix="people/").status, 401)
        self.assertEqual(self.stream(None, rows='{"table":"people","where":{"a":1}}').status, 401)

    def test_visitor_resumes_only_across_recent_commits(self):
        self.serve_rules()
        user = token(sub=2, aal="aal2")
        streams = {login: self.stream(login) for login in [None, user, "operator"]}
        old = {login: stream.until("ready") and stream.bookmark for login, stream in streams.items()}
        connected = streams[None]
        self.commit("UPDATE tasks SET tag = 'doxxed' WHERE id = 1")
        connected.until("changes")
        self.commit("UPDATE tasks SET tag = 'redacted' WHERE id = 1")
        connected.until("changes")
        current = connected.bookmark
        self.assertEqual(self.stream(None, after=old[None]).next()[0], "changes")
        self.commit("INSERT INTO notes(id) VALUES(1)")

        # The age of the commits is the input.
        time.sleep(61)
        self.commit("UPDATE tasks SET tag = 'new' WHERE id = 1")
        for state, last in [("true", "ready"), ("false", "progress")]:
            late = self.stream(None, after=old[None], state=state)
            self.assertEqual(late.next(), ("reset", {"reason": "new_grant"}))
            late.until(last)
            self.assertNotIn("doxxed", late.text)
        # A relay shares the reads of several selectors, and gets the refusal only after a delay.
        link = Link(self.server.url.removeprefix("http://"))
        self.addCleanup(link.stop)
        link.delay = 0.2
        relay = self.serve(f"http://{link.address}", "--table=projects", "--table=tasks")
        relayed = {key: self.enterContext(contextlib.closing(teams.Stream(relay.url, None, after=old[None], key=key))) for key in PUBLIC}
        for key, stream in relayed.items():
            self.assertEqual(stream.until("ready"), [key])
            self.assertNotIn("doxxed", stream.text)
        resumed = [self.stream(login, after=old[login]) for login in [user, "operator"]]
        resumed.append(self.enterContext(contextlib.closing(teams.Stream(relay.url, None, after=current))))
        for stream in [connected, self.stream(None, after=current), *resumed]:
            self.assertIn("tasks/1,1", stream.until("changes"))
            self.assertNotIn("reset", stream.seen)

    def test_visitor_gets_no_grant_without_claims(self):
        self.serve_rules(FORUM + "grant projects")
        self.assertEqual(self.state(None), PUBLIC)

    def test_public_child_follows_no_private_rule(self):
        self.serve_rules()
        self.assertEqual(self.state(token(sub=2, aal="aal2")), ["people/1", "projects/1", "projects/2", "tasks/1,1"])

    def test_bad_credentials_are_no_visit(self):
        self.serve_rules()
        for bad in ["", "junk", token(sub=2, aal="aal2", exp=1)]:
            self.assertEqual(self.stream(bad).status, 401)
        self.assertEqual(self.stream(None, _visitor="false").status, 401)
        self.assertEqual(self.stream(token(sub=2)).status, 403)

    def test_no_other_rule_admits_visitors(self):
        self.serve_rules("grant people")
        self.assertEqual(self.stream(None).status, 401)

    def test_other_routes_stay_closed(self):
        self.serve_rules()
        without_keys = self.serve(self.source, "--public=projects if tag=open", "--table=people")
        for server in [self.server, without_keys]:
            self.assertEqual(httpx.get(f"{server.url}/metrics").status_code, 401)
            self.assertIn(httpx.get(f"{server.url}/").status_code, [401, 403])
            self.assertNotIn("projects", httpx.get(f"{server.url}/events").text)
        self.server = without_keys
        self.assertEqual(self.state(None), ["projects/1"])
        self.assertEqual(self.stream("junk").status, 401)

    def test_modules_header_needs_a_bearer_token(self):
        self.serve_rules()
        foreign = {"origin": "http://other.example", "kvwatch-module": "1"}
        for login, status in [({}, 403), (bearer("junk"), 401), (bearer(token(aal="aal2")), 200)]:
            self.assertEqual(self.stream(None, headers=foreign | login, post=True).status, status)

    def test_public_rule_reads_nothing_of_a_user(self):
        for rule in ["tasks.project_id=token.sub", "tasks if token.role=NULL", "tasks if projects"]:
            self.assertIn("no claims and no roles", self.explain(f"public projects\npublic {rule}", status=1))
        self.assertRegex(self.explain("grant projects\npublic tasks.project_id=projects.id", status=1), "no public rule.*in a set")

    def test_explain_shows_a_visitor(self):
        report = self.explain(FORUM)
        self.assertIn("values: the public rows of open\n  rows: 1\n", report)
        self.assertIn("grant people\n  values: none\n  rows: 0\n  reason: a visitor has no token", report)
        self.assertNotRegex(report, "refuse|warning")

    def test_visitors_leave_room_for_users(self):
        self.serve_rules()
        resource.prlimit(self.server.process.pid, resource.RLIMIT_NOFILE, (400, 400))
        # Each of these counts as 100 streams.
        self.assertEqual([self.stream(None, progress=10).status for _ in range(3)], [200, 200, 429])
        self.assertIn("all visitors together", self.stream(None).text)
        self.assertEqual(self.stream(token(sub=2, aal="aal2")).status, 200)

    def follow_links(self, rules, keys):
        """Serves 12,000 links, which must cost a user no memory and no stream. Links to 1 and 2 grant these keys."""
        links = ",".join(f"({id}, {id})" for id in range(2, 12_000))
        self.commit(f"INSERT INTO members(id, project_id) VALUES {links}")
        self.serve_with(f"--set links=members {rules} --max-user-memory 1MB")
        stream = self.stream(token(sub=7))
        self.assertEqual(stream.until("ready"), keys[1:])
        self.commit("INSERT INTO members(id, project_id) VALUES(0, 1), (1, 1)")
        self.assertEqual(stream.until("changes"), keys[:1])
        self.commit("DELETE FROM members WHERE id IN(1, 2)")
        self.assertEqual(stream.until("changes"), keys[1:])
        self.assertEqual(self.stream(None).status, 401)

    def test_shared_links_cost_a_user_nothing(self):
        self.follow_links("--grant links --grant projects.id=links.project_id", ["projects/1,1", "projects/2,2"])

    def test_row_may_change_together_with_its_link(self):
        self.commit("CREATE TABLE files(id text PRIMARY KEY, tag text)")
        self.install("files")
        self.commit("INSERT INTO files VALUES('7', ''), ('a', ''), ('a b', ''), ('a,b', '')", "INSERT INTO notes(id, org) VALUES(1, 'a b')")
        self.serve_with("--set links=notes --grant links --grant files.id=links.org")
        stream = self.stream(token(sub=7))
        self.assertEqual(stream.until("ready"), ["files/a b,a b"])
        self.commit("UPDATE files SET tag = 'new'", "DELETE FROM notes", "INSERT INTO notes(id, org) VALUES(2, '7'), (3, 'a,b')")
        name, data = stream.next()
        changes = {change["key"]: change["value"] is not None for change in data["changes"]}
        self.assertEqual((name, changes), ("changes", {"files/'7','7'": True, "files/a b,a b": False, "files/a%2Cb,a%2Cb": True}))
        self.assertEqual(self.state(token(sub=7)), ["files/'7','7'", "files/a%2Cb,a%2Cb"])

    def test_public_links_may_grant_many_rows(self):
        self.follow_links("--public links --grant tasks.project_id=links.project_id", ["tasks/1,1", "tasks/2,2"])

    def test_links_to_many_rows_stay_memberships(self):
        for rules in ["tasks.project_id=links.project_id", "projects.id=links.project_id --grant tasks.project_id=projects.id"]:
            self.commit("DELETE FROM members")
            self.serve_with(f"--set links=members --grant links --grant {rules}")
            stream = self.stream(token(sub=7))
            stream.until("ready")
            self.commit("INSERT INTO members(id, project_id) VALUES(1, 1)")
            self.assertEqual(stream.next(), ("end", {"reason": "expired"}))

    def test_links_as_memberships_get_a_remedy(self):
        rules = "set links=members\n{} links\ngrant projects.id=links.project_id\n"
        children = "grant tasks.project_id=projects.id"
        self.assertIn("Links for all users", self.explain(rules.format("grant") + children))
        self.assertNotIn("takes memory", self.explain(rules.format("grant")))
        self.assertNotIn("takes memory", self.explain(rules.format("public") + children))


class PostgresTest(SqliteTest, teams.PostgresTeams):
    pass
