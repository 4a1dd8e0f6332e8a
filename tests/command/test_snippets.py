"""The manual's snippets for applications, against a real server. Stand-ins replace the login libraries."""

import contextlib
import json
import pathlib
import re
import runpy
import shlex
import time
import types

import teams
from browser import browser
from manual.pages import ROOT, Block, example, pages, parse
from processes import CommandTest, eventually
from provider import Provider, jwks, key
from users import SECRET, sign

GUIDE = "docs/browser/http.md"
PROVIDERS = "docs/browser/providers.md"
REFERENCE = "docs/browser/reference/javascript.md"
RULES = "docs/browser/rules.md"
RULE = ["--grant", "tasks.project_id=token.sub"]
OPENING = 'import { LiveMap, parseRow } from "/v1/kvwatch.js"; const token = null;'

# `login` returns a useless token, unless it is told to skip its cache.
LIBRARIES = """
const login = { getToken: async ({ skipCache }) => (skipCache ? valid : "expired") };
const auth = { getToken: () => valid };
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

    def test_the_reference_renews_a_refused_token(self):
        self.serve_with(f"{' '.join(RULE)} --allow-origin *")
        opening = 'import { LiveMap } from "/v1/kvwatch.js"; const tasks = new LiveMap("/", { token });'
        self.run_module(example(REFERENCE, "skipCache"), opening, example(REFERENCE, "tasks.status"), token=teams.token(sub="7"))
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
        self.run_module(opening, login, example(RULES, "openMap"), "render(step, ...map.values());", token=tokens)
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
        claims = json.loads(example("docs/browser/reference/grants.md", '"kvwatch":')) | {"exp": time.time() + 900}
        self.assertEqual([self.state(sign(claims | {"iss": f"https://id.example{end}"})) for end in ["", "/"]], [["todos/7,1"], None])
        self.server.says(re.escape(example(PROVIDERS, "refused a token")))


def rules_files():
    blocks = [step for page in pages() for step in parse((ROOT / page).read_text()) if isinstance(step, Block)]
    return {block.marks["file"]: block.text for block in blocks if block.marks.get("file", "").endswith(".rules")}


class StrangerTest(CommandTest):
    """The manual's rules on the manual's tables. Eve is the stranger, and Ann shows that the hidden rows are there."""

    ISSUES = """
        INSERT INTO members VALUES('ann', 3, 'active'), ('eve', 3, 'invited');
        INSERT INTO admins VALUES('root');
        INSERT INTO issues VALUES(1, 3, 'team', '["bob"]', NULL), (2, 5, 'public', NULL, NULL), (3, 3, 'public', '["eve"]', 'today');
        INSERT INTO comments SELECT id, id FROM issues;
        INSERT INTO notes SELECT id, id FROM issues;
        INSERT INTO messages VALUES(1, 'ann', 'bob');
    """

    def serve_rules(self, page, rows, *flags):
        tables = re.findall(r'CREATE TABLE [^;"]+', (ROOT / page).read_text())
        file = self.directory / "rules.db"
        with self.connect(file) as database:
            database.executescript(";".join(["PRAGMA journal_mode = WAL", *tables, rows]))
        secret = self.directory / "secret"
        secret.write_text(SECRET)
        line = [file, *flags, "--jwt-key-file", secret, "--jwt-audience", "kvwatch"]
        # Only the log of a stopped server is complete.
        trial = self.serve(*line)
        trial.terminate()
        warnings = [message for message in trial.messages if not re.search("keys: 1$|read-only mode|may read rows of", message)]
        self.assertEqual(warnings, [])
        self.server = self.serve(*line)

    def serve_files(self, rows, *names):
        files = rules_files()
        for name in names:
            (self.directory / name).write_text(files[name])
        self.serve_rules(RULES, rows, *[f"--rules={self.directory / name}" for name in names])

    def request(self, **claims):
        return self.enterContext(contextlib.closing(teams.Stream(self.server.url, teams.token(**claims))))

    def expect(self, keys, hidden=(), **claims):
        """The user gets exactly these keys, and none of the hidden words."""
        stream = self.request(**claims)
        self.assertCountEqual(stream.until("ready"), keys.split())
        for word in hidden:
            self.assertNotIn(word, stream.text)

    def test_every_rules_file_has_a_test(self):
        # test_lists.py covers the forum.
        self.assertCountEqual(rules_files(), ["app.rules", "forum.rules", "more.rules", "tenants.rules", "todos.rules"])

    def test_strangers_get_only_public_issues(self):
        self.serve_files(self.ISSUES, "app.rules")
        self.expect("issues/5,2 comments/2,2", ["members", "my_teams"], sub="eve")
        self.expect("issues/5,2 comments/2,2 issues/3,1 comments/1,1", sub="ann")

    def test_common_rules_hide_deleted_and_private_rows(self):
        self.serve_files(self.ISSUES, "app.rules", "more.rules")
        public = "issues/5,2 comments/2,2 notes/2,2"
        both = f"{public} issues/3,1 comments/1,1"
        self.expect(public, ["admin", "public_issues"], sub="eve", aal="aal2")
        self.expect(public, sub="eve", aal="aal2", app_metadata={"role": "staff"})
        self.expect(f"{both} messages/1 notes/1,1", sub="ann", aal="aal2", app_metadata={"role": "staff"})
        self.expect(f"{both} messages/1", sub="bob", aal="aal2")
        self.expect(both, sub="root", aal="aal2")
        self.expect(both, sub="cy", aal="aal2", app_metadata={"role": "admin"})
        self.assertEqual(self.request(sub="ann", aal="aal1").status, 403)

    def test_tenants_with_equal_ids_stay_apart(self):
        self.serve_files("""
            INSERT INTO projects VALUES('acme', 1, 'ann'), ('other', 1, 'eve');
            INSERT INTO tasks VALUES(1, 'acme', 1), (2, 'other', 1), (3, NULL, 1);
        """, "tenants.rules")
        self.expect("projects/other,1 tasks/1,2", sub="eve", org="other")
        self.expect("", sub="eve", org="acme")
        self.expect("", sub="eve")
        self.expect("projects/acme,1 tasks/1,1", sub="ann", org="acme")

    def test_public_names_grant_no_todos(self):
        self.serve_files("INSERT INTO users VALUES(1, 'ann', 'Ann'), (2, 'eve', 'Eve'); INSERT INTO todos VALUES(5, 1)", "todos.rules")
        self.expect("users/1 users/2", ["auth_id"], sub="eve")
        self.expect("users/1 users/2 todos/1,5", ["auth_id"], sub="ann")

    def test_an_invitation_grants_no_team(self):
        flags = example(GUIDE, "--set mine") + example(GUIDE, "--columns users")
        self.serve_rules(GUIDE, """
            INSERT INTO members(user_id, project_id, status) VALUES(7, 1, 'active'), (8, 1, 'invited'), (9, 1, 'active'), (9, 2, 'active');
            INSERT INTO users(id) VALUES(7), (8), (9); INSERT INTO projects VALUES(1), (2); INSERT INTO tasks VALUES(5, 1), (6, 2);
        """, *flags.replace("\\", "").split())
        self.expect("", sub="8")
        self.expect("projects/1,1 tasks/1,5 members/1,7,1 members/1,9,1 users/7,7 users/9,9", ["password", "mine"], sub="7")

    def test_the_example_hides_other_teams(self):
        app = "examples/todo/app.py"
        self.serve_rules(app, """
            INSERT INTO users VALUES('ann', 'Ann', NULL); INSERT INTO members VALUES('p', 'ann');
            INSERT INTO projects VALUES('p', 'Garden'); INSERT INTO tasks VALUES('t', 'p', 'Rake');
        """, *shlex.split(" ".join(runpy.run_path(ROOT / app)["RULES"])))
        self.expect("", sub="eve")
        self.expect("projects/p,p tasks/p,t members/p,p,ann users/ann,ann", ["email", "mine"], sub="ann")
        with contextlib.closing(teams.Stream(self.server.url, None)) as visitor:
            self.assertEqual(visitor.until("ready"), [])


def test_the_type_checker_has_the_typescript_example():
    assert example(REFERENCE, "type Task") in (ROOT / "http/js/manual.test.ts").read_text()
