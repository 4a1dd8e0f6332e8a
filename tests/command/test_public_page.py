"""The page of docs/browser/lists.md with the better-auth recipe of docs/browser/providers.md: in Chromium, behind nginx, with the real library."""

import re
import urllib.parse

from browser import browser, run
from manual.pages import ROOT, example
from processes import CommandTest, eventually, free_port

LISTS = "docs/browser/lists.md"
PROVIDERS = "docs/browser/providers.md"
FRAMEWORKS = ROOT / "tests/command/frameworks"
PUBLIC, MEMBERS, ACME, GLOBEX = 1, 2, 3, 4
# The guide has no tenants.
TENANTS = "grant seen.org=token.org"
STATE = """
const sorted = (table) => table.rows.toSorted((one, other) => one.id - other.id);
return {
  statuses: [map.status, people.status],
  boards: sorted(map.table("boards")).map((board) => board.id),
  posts: window.shown?.map((post) => [post.id, authors.get(post.author_id)?.name ?? null]),
};
"""
# Records the page's requests to better-auth. A test may delay their responses with `onResponse`.
RECORD = """
const { fetch } = window;
window.requests = [];
window.fetch = async (url, options) => {
  const path = `${url}`.split("/api/auth")[1];
  if (path) requests.push(path);
  const response = await fetch(url, options);
  await window.onResponse?.(path);
  return response;
};
"""
SESSION_CHECK = ["/token", "/get-session"]
ZOE = {"name": "Zoë", "email": "zoe@forum.test", "password": "a long password"}


class ForumTest(CommandTest):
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
        self.open_login()
        self.open_maps()

    def open_login(self, client="vanilla"):
        browser().get(self.url)
        run(RECORD)
        self.run_module(
            f'import {{ {client} as createAuthClient, jwtClient }} from "/client.js";',
            *[example(PROVIDERS, text) for text in ["function ifAdmitted", "authClient", "required.emailVerified"]],
            "Object.assign(window, { authClient, token, auth: { getToken: token, logOut: () => authClient.signOut() } });",
        )

    def open_maps(self):
        self.run_module(
            "const render = (posts) => (window.shown = posts);",
            *[example(LISTS, text) for text in ["render(", "function show", "isShort", "loadAuthors"]],
            "Object.assign(window, { LiveMap, token, map, posts, show, people, authors });",
        )

    def call(self, method, **body):
        result = run(f"return authClient.{method}(args[0])", body)
        self.assertIsNone(result["error"])
        return result["data"]

    def link_query(self):
        """Returns the query of the next magic link. Without its `callbackURL`, the login does not redirect."""
        query = urllib.parse.urlsplit(self.app.line().strip()).query
        return {"token": urllib.parse.parse_qs(query)["token"][0]}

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


class PublicPageTest(ForumTest):
    def setUp(self):
        super().setUp()
        self.open()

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
        self.call("signUp.email", **ZOE)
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

    def test_tokens_have_no_rate_limit(self):
        calls = "return Promise.all(Array.from({ length: 110 }, async () => (await authClient.token()).error.status))"
        self.assertEqual(set(run(calls)), {401})

    def test_session_checks_have_no_rate_limit(self):
        calls = "return Promise.all(Array.from({ length: 110 }, async () => (await authClient.getSession()).error?.status ?? 200))"
        self.assertEqual(set(run(calls)), {200})

    def test_a_visitor_scrolls_during_a_login_outage(self):
        self.expect(PUBLIC, 100)
        self.app.kill()
        run("document.dispatchEvent(new Event('visibilitychange'))")
        self.assertIn("status 502", run("return token().then(String, String)"))
        self.show(PUBLIC, 150)

    def test_maps_notice_a_login_by_themselves(self):
        self.expect(PUBLIC, 100)
        self.call("signIn.magicLink", email=ZOE["email"])
        self.call("magicLink.verify", query=self.link_query())
        self.is_user = True
        self.expect(PUBLIC, 100)


class SessionTest(ForumTest):
    """The token function without maps, so that only the test calls it."""

    def token(self):
        return run("return token().catch((error) => `threw ${error.message}`)")

    def expect_user(self):
        self.assertRegex(str(self.token()), r"^eyJ")

    def expect_idle_visitor(self):
        """Asserts that five calls share one check of the session."""
        run("requests.length = 0")
        self.assertEqual([self.token() for _ in range(5)], [None] * 5)
        self.assertEqual(run("return requests"), SESSION_CHECK)

    def request_link(self):
        run("""
            const headers = { "content-type": "application/json" };
            await fetch("/api/auth/sign-in/magic-link", { method: "POST", headers, body: JSON.stringify({ email: args[0] }) });
        """, ZOE["email"])

    def log_in_by_redirect(self):
        self.request_link()
        browser().get(self.app.line().strip())

    def visit_and_log_in(self, client):
        self.open_login(client)
        self.expect_idle_visitor()
        # The library's own session store misses this kind of login. `sync()` may follow a login without any delay.
        self.request_link()
        token = run("await authClient.magicLink.verify({ query: args[0] }); return token()", self.link_query())
        self.assertRegex(str(token), r"^eyJ")
        self.call("signOut")
        self.expect_idle_visitor()

    def test_the_vanilla_client_asks_only_after_changes(self):
        self.visit_and_log_in("vanilla")

    def test_the_react_client_asks_only_after_changes(self):
        self.visit_and_log_in("react")

    def test_the_vue_client_asks_only_after_changes(self):
        self.visit_and_log_in("vue")

    def test_the_svelte_client_asks_only_after_changes(self):
        self.visit_and_log_in("svelte")

    def test_an_empty_session_causes_no_request(self):
        self.open_login()
        self.expect_idle_visitor()
        self.assertEqual(run("requests.length = 0; await authClient.getSession(); await token(); return requests"), ["/get-session"])

    def test_notices_a_login_in_another_tab(self):
        self.open_login()
        first = browser().current_window_handle
        run("document.onvisibilitychange = () => (window.isShownAgain = !document.hidden)")
        self.expect_idle_visitor()
        browser().switch_to.new_window("tab")
        try:
            browser().get(self.url)
            self.log_in_by_redirect()
        finally:
            browser().close()
            browser().switch_to.window(first)
        eventually(lambda: run("return window.isShownAgain"))
        self.expect_user()

    def test_get_session_reveals_a_login_by_the_server(self):
        self.open_login()
        self.expect_idle_visitor()
        self.request_link()
        run("await fetch(args[0]); await authClient.getSession()", self.app.line().strip())
        self.expect_user()

    def test_a_late_response_hides_no_login(self):
        self.open_login()
        self.request_link()
        late = run("""
            window.onResponse = async (path) => {
              if (path === "/get-session") await authClient.magicLink.verify({ query: args[0] });
            };
            return token().finally(() => delete window.onResponse);
        """, self.link_query())
        self.assertIsNone(late)
        self.expect_user()

    def test_an_unconfirmed_user_keeps_asking(self):
        self.open_login()
        self.expect_idle_visitor()
        self.call("signUp.email", **ZOE)
        self.assertEqual([self.token(), self.token()], [None, None])
        run("await fetch(args[0])", self.app.line().strip())
        self.expect_user()

    def test_a_database_outage_is_no_logout(self):
        browser().get(self.url)
        self.log_in_by_redirect()
        self.open_login()
        run("await fetch('/stop-database')")
        self.assertEqual(run("return (await authClient.token()).error.status"), 401)
        self.assertRegex(str(self.token()), "^threw .*500")
        run("await fetch('/start-database')")
        self.expect_user()

    def test_an_expired_session_ends_the_requests(self):
        browser().get(self.url)
        self.log_in_by_redirect()
        self.open_login()
        self.expect_user()
        run("await fetch('/expire-sessions')")
        self.expect_idle_visitor()
