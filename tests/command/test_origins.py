"""Pages in Chromium on plain HTTP, behind an nginx that replaces `Host` and allows CORS for everybody."""

import base64
import time

import teams
from browser import browser, run
from processes import free_port
from teams import token

PROXY = """server {
    listen 80;
    location = /blank { default_type text/html; return 200 ''; }
    location / {
        add_header Access-Control-Allow-Origin * always;
        add_header Access-Control-Allow-Headers $http_access_control_request_headers always;
        if ($request_method = OPTIONS) { return 204; }
        proxy_pass UPSTREAM;
    }
}"""
FETCH = """
const response = await fetch(args[0], { method: args[1], headers: { "kvwatch-module": "1", ...args[2] } });
return [response.status, await (response.ok ? response.body.cancel() : response.text())];
"""
OPEN = """
const { LiveMap } = await import("/v1/kvwatch.js");
const { fetch } = window;
window.posts = [];
window.fetch = async (url, init) => {
  const response = await fetch(url, init);
  if (init.method === "POST") posts.push(response.status);
  return response;
};
window.map = new LiveMap(location.origin, args[0]);
await map.ready;
"""
ROUTES = [("GET", "/v1/watch?state=true"), ("POST", "/v1/watch?state=true"), ("GET", "/events"), ("GET", "/metrics")]


class OriginTest(teams.SqliteTeams):
    def visit(self, page, *line):
        """Serves `line` as `own.test`, and opens a page of the host `page`."""
        self.port = free_port()
        proxy = self.nginx_with(PROXY.replace("UPSTREAM", f"http://127.0.0.1:{self.port}"))
        self.url = proxy.replace("127.0.0.1", "own.test")
        self.line = [str(word).replace("ORIGIN", self.url) for word in line]
        self.server = self.serve(*self.line, port=self.port)
        self.addCleanup(browser().get_log, "browser")
        self.addCleanup(browser().get, "about:blank")
        browser().get(f"{proxy.replace('127.0.0.1', page)}/blank")
        self.assertFalse(run("return isSecureContext"))

    def fetch(self, method="POST", path="/v1/watch", **headers):
        return run(FETCH, self.url + path, method, headers)

    def posts_after_restart(self, **options):
        """Returns the statuses of the requests with digests, once the map has the new server's rows."""
        self.commit(*[f"INSERT INTO tasks VALUES({nth}, 1, '{'x' * 100}')" for nth in range(500)])
        run(f"{OPEN} await map.sync({{ timeout: Infinity }}); posts.length = 0", options)
        self.server.kill()
        self.commit("DELETE FROM tasks WHERE id = 7")
        self.serve(*self.line, port=self.port)
        self.assertEqual(run("await map.sync({ timeout: Infinity }); return map.size"), 499)
        return set(run("return posts"))

    def test_open_server_refuses_foreign_pages(self):
        self.visit("foreign.test", self.source, "--table=tasks")
        for route in ROUTES:
            for headers in [{}, {"authorization": "Bearer anything"}]:
                status, text = self.fetch(*route, **headers)
                self.assertEqual(status, 403, route)
                self.assertIn("--allow-origin", text)

    def test_header_counts_only_beside_a_valid_bearer(self):
        self.visit("foreign.test", *self.flags("--grant tasks"))
        # A browser may add this login by itself.
        login = base64.b64encode(f"ann:{token()}".encode()).decode()
        self.assertEqual(self.fetch(authorization=f"Basic {login}")[0], 403)
        for route in ROUTES:
            self.assertEqual(self.fetch(*route)[0], 401, route)
            for invalid in ["anything", token(exp=time.time() - 3600)]:
                self.assertEqual(self.fetch(*route, authorization=f"Bearer {invalid}")[0], 401, route)
        for valid in ["operator", token()]:
            self.assertEqual(self.fetch(authorization=f"Bearer {valid}")[0], 200)

    def test_either_kind_of_token_suffices(self):
        jwt = ["--grant=tasks", f"--jwt-key-file={self.secret}", "--jwt-audience=kvwatch"]
        for flags, valid in [(jwt, token()), (["--table=tasks", f"--token-file={self.operator}"], "operator")]:
            self.visit("own.test", self.source, *flags)
            self.assertEqual(self.fetch(authorization="Bearer anything")[0], 401)
            self.assertEqual(self.fetch(authorization=f"Bearer {valid}")[0], 200)

    def test_map_outlasts_a_missing_token(self):
        self.visit("own.test", *self.flags("--grant tasks"))
        keys = [f"tasks/{nth}" for nth in range(900)]
        late_login = "const tokens = [args[1], null]; args[0].token = () => tokens.pop();"
        self.assertEqual(run(f"{late_login} {OPEN} return posts", {"key": keys}, token()), [401, 200])

    def test_map_with_a_token_sends_digests(self):
        self.visit("own.test", *self.flags("--grant tasks"))
        self.assertEqual(self.posts_after_restart(token=token()), {200})

    def test_refused_digests_fall_back_to_a_state(self):
        self.visit("own.test", self.source, "--key=tasks=project_id")
        self.assertEqual(self.posts_after_restart(), {403})

    def test_allowed_origin_sends_digests_without_a_token(self):
        self.visit("own.test", self.source, "--key=tasks=project_id", "--allow-origin=ORIGIN")
        self.assertEqual(self.posts_after_restart(), {200})
