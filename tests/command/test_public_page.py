"""The page of docs/browser/lists.md with the better-auth recipe of docs/browser/providers.md: in Chromium, behind nginx, with the real library."""

import re

from browser import browser, run
from manual.pages import ROOT, example
from processes import CommandTest, eventually, free_port

LISTS = "docs/browser/lists.md"
PROVIDERS = "docs/browser/providers.md"
FRAMEWORKS = ROOT / "tests/command/frameworks"
PUBLIC, MEMBERS, ACME, GLOBEX = 1, 2, 3, 4
# The guide has no tenants.
TENANTS = "grant boards.org=token.org"
STATE = """
const sorted = (table) => table.rows.toSorted((one, other) => one.id - other.id);
return {
  statuses: [map.status, people.status],
  boards: sorted(map.table("boards")).map((board) => board.id),
  posts: window.shown?.map((post) => [post.id, authors.get(post.author_id)?.name ?? null]),
};
"""


class PublicPageTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.assertTrue((FRAMEWORKS / "node_modules/better-auth").is_dir(), "run `npm ci` in tests/command/frameworks")
        # The login that SQL assumes.
        self.is_user = False
        self.org = None
        self.create_forum()
        self.port = free_port()
        app_port = free_port()
        self.url = self.nginx_with(f"""server {{
            listen 80;
            location / {{ proxy_pass http://127.0.0.1:{app_port}; }}
            location /v1/ {{ proxy_pass http://127.0.0.1:{self.port}; }}
        }}""")
        options = example(PROVIDERS, "customRules")
        self.app = self.start("node", FRAMEWORKS / "login-server.js", app_port, self.url, options, env={"BETTER_AUTH_TELEMETRY": "0"})
        self.assertEqual(self.app.line(), "listening\n")
        self.start_server()
        self.addCleanup(browser().get_log, "browser")
        self.addCleanup(browser().get, "about:blank")
        self.addCleanup(browser().delete_all_cookies)
        self.open()

    def create_forum(self):
        self.file = self.directory / "forum.db"
        self.sql("PRAGMA journal_mode = WAL")
        for table in re.findall(r'CREATE TABLE [^;"]+', (ROOT / LISTS).read_text()):
            self.sql(table)
        self.sql("ALTER TABLE boards ADD org TEXT")
        self.sql("INSERT INTO boards(id, visibility) VALUES(1, 'public'), (2, 'members'), (3, 'tenant'), (4, 'tenant')")
        ids = str(list(range(1, 1201)))
        self.sql("INSERT INTO users SELECT value, 'user ' || value, iif(value % 3, 'public', 'members') FROM json_each(?)", ids)
        self.sql("INSERT INTO posts SELECT id, id % 4 + 1, '', id FROM users")

    def start_server(self):
        rules = self.directory / "forum.rules"
        rules.write_text(f"{example(LISTS, 'key boards=')}\n{TENANTS}")
        flags = example(PROVIDERS, "BASE_HOST").replace("https://BASE_HOST", self.url).replace("\\", "").split()
        condition = example(PROVIDERS, "token.emailVerified").split()
        self.server = self.serve(self.file, "--rules", rules, *flags, *condition, port=self.port)

    def run_module(self, *parts):
        run(
            """
            const code = args[0].replaceAll('from "/', `from "${location.origin}/`);
            await import(URL.createObjectURL(new Blob([code], { type: "text/javascript" })));
            """,
            "\n".join(parts),
        )

    def open(self):
        browser().get(self.url)
        self.run_module(
            'import { authClient } from "/client.js";',
            *[example(PROVIDERS, text) for text in ["function ifAdmitted", "authClient", "required.emailVerified"]],
            "Object.assign(window, { authClient, auth: { getToken: token, logOut: () => authClient.signOut() } });",
        )
        self.run_module(
            "const render = (posts) => (window.shown = posts);",
            *[example(LISTS, text) for text in ["render(", "function show", "isShort", "loadAuthors"]],
            "Object.assign(window, { LiveMap, token, map, posts, show, people, authors });",
        )

    def call(self, method, **body):
        result = run(f"return authClient.{method}(args[0])", body)
        self.assertIsNone(result["error"])
        return result["data"]

    def boards(self):
        query = "SELECT id FROM boards WHERE visibility = 'public' OR (? AND visibility = 'members') OR org = ? ORDER BY id"
        return [board for (board,) in self.sql(query, self.is_user, self.org)]

    def expect(self, board, count):
        """Waits until the boards, the newest posts of this board and their authors equal SQL."""
        query = """
            SELECT posts.id, name FROM posts LEFT JOIN users ON users.id = author_id AND (? OR visibility = 'public')
            WHERE board_id = ? ORDER BY posts.id DESC LIMIT ?
        """
        posts = self.sql(query, self.is_user, board, count) if board in self.boards() else []
        expected = {"statuses": ["live", "live"], "boards": self.boards(), "posts": [list(post) for post in reversed(posts)]}
        eventually(lambda: run(STATE) == expected, lambda: (run("return `${map.error} ${people.error}`"), run(STATE), expected))

    def show(self, board, count):
        run("await show(...args)", board, count)
        self.expect(board, count)

    def test_lists_equal_sql_from_visit_to_logout(self):
        self.visit()
        self.sign_up()
        self.scroll()
        self.switch_tenants()
        self.kill_server()
        self.log_out()

    def visit(self):
        self.expect(PUBLIC, 100)
        self.show(MEMBERS, 50)
        # The keys of this many authors need a POST.
        self.show(PUBLIC, 250)

    def sign_up(self):
        self.call("signUp.email", name="Zoë", email="zoe@forum.test", password="a long password")
        run("await map.sync(); await people.sync()")
        self.show(PUBLIC, 50)
        # As in another tab, the confirmation bypasses the page's client.
        run("await fetch(args[0])", self.app.line().strip())
        self.is_user = True
        self.expect(PUBLIC, 50)

    def scroll(self):
        for count in [50, 100, 150]:
            self.show(MEMBERS, count)
            self.assertEqual(run("return people.size"), count)
        self.sql("INSERT INTO posts VALUES(2000, ?, '', 3)", MEMBERS)
        self.expect(MEMBERS, 151)

    def switch_tenants(self):
        orgs = {}
        for board, name in [(ACME, "acme"), (GLOBEX, "globex")]:
            orgs[board] = self.call("organization.create", name=name, slug=name, keepCurrentActiveOrganization=True)["id"]
            self.sql("UPDATE boards SET org = ? WHERE id = ?", orgs[board], board)
        run("await map.sync()")
        for board, org in orgs.items():
            self.call("organization.setActive", organizationId=org)
            self.org = org
            self.assertEqual(run("await show(args[0], 50); return posts.rows.length", board), 50)
            self.expect(board, 50)
        self.show(ACME, 50)
        self.show(GLOBEX, 50)

    def kill_server(self):
        self.server.kill()
        eventually(lambda: run("return map.status") == "connecting")
        self.assertEqual(run("return shown.length"), 50)
        self.sql("DELETE FROM posts WHERE id = (SELECT max(id) FROM posts WHERE board_id = ?)", GLOBEX)
        self.sql("INSERT INTO posts VALUES(2001, ?, '', 6)", GLOBEX)
        self.sql("UPDATE users SET name = upper(name)")
        self.start_server()
        self.expect(GLOBEX, 50)

    def log_out(self):
        self.is_user = False
        self.org = None
        after = run(example(LISTS, "logOut") + "\nawait visit.ready; return [map.status, people.status, ...visit.keys()];")
        self.assertEqual(after, ["closed", "closed", *[f"boards/{board}" for board in self.boards()]])
        self.open()
        self.expect(PUBLIC, 100)

    def test_a_visitor_reaches_no_rate_limit(self):
        calls = "return Promise.all(Array.from({ length: 110 }, async () => (await authClient.token()).error.status))"
        self.assertEqual(set(run(calls)), {401})

    def test_a_visitor_scrolls_during_a_login_outage(self):
        self.expect(PUBLIC, 100)
        self.app.kill()
        self.assertIn("status 502", run("return token().then(String, String)"))
        self.show(PUBLIC, 150)
