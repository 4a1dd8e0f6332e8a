"""The manual's snippets for applications, against a real server. Stand-ins replace the login libraries."""

import contextlib
import json
import pathlib
import re
import time
import types

import teams
from browser import browser
from manual.pages import ROOT, example
from processes import eventually
from provider import Provider, jwks, key
from users import sign

GUIDE = "docs/http.md"
PROVIDERS = "docs/providers.md"
REFERENCE = "docs/reference/javascript.md"
RULE = ["--grant", "tasks.project_id=token.sub"]
OPENING = 'import { LiveMap, parseRow } from "/v1/kvwatch.js"; const token = null;'

# Each library returns a useless token, unless it is told to skip its cache.
LIBRARIES = """
const get = async (isForced) => (isForced ? valid : "expired");
const session = async (isForced) => ({ data: { session: { access_token: await get(isForced) } } });
const supabase = { auth: { getSession: () => session(false), refreshSession: () => session(true) } };
const auth0 = { getTokenSilently: ({ cacheMode }) => get(cacheMode === "off") };
const login = { getToken: ({ skipCache }) => get(skipCache) };
const clerk = { session: login };
const auth = { currentUser: { getIdToken: get }, getToken: () => valid };
const keycloak = { updateToken: async (seconds) => (keycloak.token = await get(seconds < 0)) };
const render = (...values) => window.shown.push(values);
const console = { log: render };
"""
RUN = """
window.shown = [];
import(URL.createObjectURL(new Blob([arguments[0]], { type: "text/javascript" }))).catch((error) => shown.push(`${error}`));
"""


class SnippetTest(teams.SqliteTeams):
    def setUp(self):
        super().setUp()
        self.commit("INSERT INTO tasks VALUES(1, 7, 'milk')")
        self.provider = self.enterContext(Provider(jwks(key())))

    def run_module(self, *parts, token=""):
        self.addCleanup(browser().get_log, "browser")
        self.addCleanup(browser().get, "about:blank")
        browser().get(self.provider.url)
        code = re.sub(r'"http://127.0.0.1:8080|"(?=/)', f'"{self.server.url}', "\n".join(parts))
        browser().execute_script(RUN, f"const valid = {json.dumps(token)}; {LIBRARIES} {code}")

    def shown(self):
        return browser().execute_script("return JSON.stringify(shown)")

    def expect(self, pattern):
        eventually(lambda: re.search(pattern, self.shown()), self.shown)

    def test_each_recipe_renews_a_refused_token(self):
        for flag, page, call in [
            ("supabase.co", PROVIDERS, "refreshSession"), ("DOMAIN", PROVIDERS, "getTokenSilently"),
            ("FRONTEND_API", PROVIDERS, "skipCache"), ("securetoken", PROVIDERS, "getIdToken"),
            ("REALM", PROVIDERS, "updateToken"), ("REALM", REFERENCE, "skipCache"),
        ]:
            words = example(PROVIDERS, flag).replace("\\", "").split()
            flags = dict(zip(words[::2], words[1::2]))
            flags["--jwt-key-url"] = f"{self.provider.url}/{flags['--jwt-key-url'].split('/', 3)[3]}"
            self.server = self.serve(self.file, *RULE, "--allow-origin", "*", *map("=".join, flags.items()))
            token = key().sign({"sub": "7", "iss": flags["--jwt-issuer"], "aud": flags["--jwt-audience"], "exp": time.time() + 900})
            opening = 'import { LiveMap } from "/v1/kvwatch.js"; const tasks = new LiveMap("/", { token });'
            self.run_module(example(page, call), opening, example(REFERENCE, "tasks.status"), token=token)
            self.expect('"live"')

    def test_the_guide_signs_and_renders(self):
        scope = {"pathlib": pathlib, "time": time, "jwt": types.SimpleNamespace(encode=sign)}
        exec(example(GUIDE, "token_for"), scope)  # noqa: S102
        with contextlib.chdir(self.directory):
            token = scope["token_for"](7)
        self.server = self.serve(self.file, *RULE, "--allow-origin", "*", "--jwt-key-file", self.secret, "--jwt-audience", "shop")
        self.run_module(example(GUIDE, "new LiveMap"), token=token)
        self.expect('"milk"')

    def test_a_second_factor_opens_the_map(self):
        self.serve_with(f"{' '.join(RULE)} --require token.aal=aal2 --allow-origin *")
        login = "let step = 0; const token = () => valid[step]; const askForSecondFactor = async () => step++;"
        tokens = [teams.token(sub="7", aal=level) for level in ["aal1", "aal2"]]
        opening = 'import { LiveMap } from "/v1/kvwatch.js";'
        self.run_module(opening, login, example("docs/rules.md", "openMap"), "render(step, ...map.values());", token=tokens)
        self.expect(r'\[1,.*"milk"')

    def test_the_reference_follows_two_tables(self):
        self.set("port", 80)
        self.commit("CREATE TABLE orders(id INTEGER PRIMARY KEY)")
        self.server = self.serve(self.file, "--table", "settings", "--table", "orders", "--allow-origin", "*")
        self.run_module(example(REFERENCE, "for await"))
        self.expect(r"\[80]")
        # The snippet does not tell when its watch has begun.
        eventually(lambda: self.commit("INSERT INTO orders DEFAULT VALUES") or "orders/" in self.shown(), self.shown)

    def test_the_reference_reads_its_own_write(self):
        self.server = self.serve(self.file, "--table", "tasks", "--allow-origin", "*")
        saving = "const saveTask = () => new Promise((resolve) => (window.confirmWrite = resolve));"
        self.run_module(OPENING, saving, example(REFERENCE, "tasks.subscribe"), example(REFERENCE, "saveTask"))
        self.expect(r'\[1,.*"milk"')
        self.commit("INSERT INTO tasks VALUES(2, 7, 'tea')")
        browser().execute_script("confirmWrite()")
        self.expect('"tea"')

    def test_the_reference_parses_json(self):
        self.commit("CREATE TABLE orders(id INTEGER PRIMARY KEY, items JSON)", "INSERT INTO orders VALUES(1, '[7]')")
        self.server = self.serve(self.file, "--table", "orders", "--allow-origin", "*")
        self.run_module(OPENING, example(REFERENCE, "typed: true"), "await map.ready; render(...map.values());")
        self.expect(r'"items":\[7]')

    def test_the_claim_needs_the_exact_issuer(self):
        self.commit("CREATE TABLE todos(id INTEGER PRIMARY KEY, user_id integer)", "INSERT INTO todos VALUES(1, 7), (2, 8)")
        self.serve_with("--key todos=user_id --jwt-issuer https://id.example")
        claims = json.loads(example("docs/reference/grants.md", '"kvwatch":')) | {"exp": time.time() + 900}
        self.assertEqual([self.state(sign(claims | {"iss": f"https://id.example{end}"})) for end in ["", "/"]], [["todos/7,1"], None])
        self.server.says(re.escape(example(PROVIDERS, "refused a token")))


def test_the_type_checker_has_the_typescript_example():
    assert example(REFERENCE, "type Task") in (ROOT / "http/js/manual.test.ts").read_text()
