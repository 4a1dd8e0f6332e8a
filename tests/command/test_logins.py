"""The token functions of docs/browser/providers.md in Chromium, against a real server. logins.js replaces the libraries."""

import time

from browser import browser, run
from manual.pages import ROOT, example
from processes import CommandTest, eventually
from provider import Provider, jwks, key

PAGE = "docs/browser/providers.md"
PUBLIC = ["Everybody"]
ALL = ["Ann", "Everybody"]
RULES = "key people=\npublic people if name=Everybody\ngrant people.id=token.sub"
OPEN = """
const { LiveMap } = await import("/v1/kvwatch.js");
window.map = new LiveMap("/", { token, typed: true, table: "people" });
"""


class Recipe:
    """The tests of every recipe. A subclass finds its blocks by a word in each: `flags` and `function`."""

    audience = "aud"
    has_cache = True
    requests_to_find_no_session = 0

    def claims(self, is_finished):
        return {}

    def load(self, require="", required="", is_loaded=True):
        words = example(PAGE, self.flags).replace("\\", "").split()
        self.options = dict(zip(words[::2], words[1::2]))
        provider = self.enterContext(Provider(jwks(key())))
        self.options["--jwt-key-url"] = f"{provider.url}/{self.options['--jwt-key-url'].split('/', 3)[3]}"
        self.sql("CREATE TABLE people(id INTEGER PRIMARY KEY, name TEXT)")
        self.sql("INSERT INTO people(id, name) VALUES(1, 'Everybody'), (7, 'Ann'), (8, 'Bob')")
        rules = self.directory / "rules"
        rules.write_text(RULES)
        server = self.serve(self.file, "--rules", rules, *map("=".join, self.options.items()), *require.split())
        self.addCleanup(browser().get_log, "browser")
        self.addCleanup(browser().get, "about:blank")
        browser().get(f"{server.url}/livez")
        libraries = (ROOT / "tests/command/logins.js").read_text()
        parts = [libraries, example(PAGE, "function ifAdmitted"), example(PAGE, self.function), required]
        run("\n".join([*parts, "Object.assign(window, { login, token });"]))
        if is_loaded:
            run("login.finishLoading()")

    def sign(self, is_finished=True, lifetime=900):
        claims = {"iss": self.options["--jwt-issuer"], self.audience: self.options["--jwt-audience"], "exp": time.time() + lifetime}
        # The name encodes to both characters in which base64url differs from base64.
        return key().sign({"sub": "7", "name": "???>>>"} | claims | self.claims(is_finished))

    def change(self, **state):
        run("Object.assign(login, args[0])", state)

    def log_in(self, **options):
        token = self.sign(**options)
        self.change(issued=token, cached=token)
        return token

    def call(self, refused=False):
        return run("try { return await token({ refused: args[0] }) } catch (error) { return `threw ${error.message}` }", refused)

    def expect(self, names):
        state = "return [map.status, ...map.table('people').rows.map((user) => user.name).sort()]"
        eventually(lambda: run(state) == ["live", *names], lambda: (run(state), run("return `${map.error}`")))

    def test_a_visitor_gets_the_public_rows(self):
        self.load()
        self.assertIsNone(self.call())
        run(OPEN)
        self.expect(PUBLIC)
        token = self.log_in()
        run("await map.sync()")
        self.expect(ALL)
        self.assertEqual(self.call(), token)
        if self.has_cache:
            self.assertEqual(run("return login.requests"), 0)

    def test_an_idle_visitor_sends_no_requests(self):
        self.load()
        self.assertEqual([self.call() for _ in range(5)], [None] * 5)
        self.assertEqual(run("return login.requests"), self.requests_to_find_no_session)

    def test_waits_for_a_loading_login(self):
        self.load(is_loaded=False)
        token = self.log_in()
        self.assertEqual(run("setTimeout(login.finishLoading); return token({ refused: false })"), token)

    def test_renews_a_refused_token(self):
        self.load()
        self.change(issued=self.sign(), cached=self.sign(lifetime=-900))
        run(OPEN)
        self.expect(ALL)

    def test_throws_during_an_outage(self):
        self.load()
        token = self.log_in()
        self.assertEqual(self.call(), token)
        self.change(cached=None, isDown=True)
        self.assertRegex(str(self.call()), "^threw .*503")
        self.change(isDown=False)
        self.assertEqual(self.call(), token)

    def test_returns_no_token_after_a_logout(self):
        self.load()
        self.assertEqual(self.log_in(), self.call())
        self.change(issued=None, cached=None)
        self.assertEqual([self.call(refused=True), self.call()], [None, None])


class RecipeWithCondition(Recipe):
    """A recipe whose `--require` tests `claim`, which refuses a new user."""

    def finish_sign_up(self):
        self.log_in()

    def test_a_sign_up_keeps_the_public_rows(self):
        self.load(example(PAGE, f"token.{self.claim}"), example(PAGE, f"required.{self.claim}"))
        run(OPEN)
        self.expect(PUBLIC)
        self.log_in(is_finished=False)
        run("await map.sync()")
        self.expect(PUBLIC)
        if self.has_cache:
            self.assertEqual(run("return login.requests"), 0)
        self.finish_sign_up()
        run("await map.sync()")
        self.expect(ALL)

    def test_the_condition_is_optional(self):
        self.load()
        self.log_in(is_finished=False)
        run(OPEN)
        self.expect(ALL)


class SupabaseTest(RecipeWithCondition, CommandTest):
    flags = "supabase.co"
    function = "refreshSession"
    claim = "aal"

    def claims(self, is_finished):
        return {"is_anonymous": False, "aal": "aal2" if is_finished else "aal1"}


class Auth0Test(Recipe, CommandTest):
    flags = "DOMAIN"
    function = "getTokenSilently"

    def test_restores_the_login_after_an_outage(self):
        self.load()
        self.change(issued=self.sign(), isDown=True)
        run(OPEN)
        self.expect(PUBLIC)
        self.change(isDown=False)
        self.expect(ALL)

    def test_tries_an_expired_refresh_token_once(self):
        self.load()
        self.change(hasIdToken=True, refusal="invalid_grant")
        self.assertEqual([self.call(), self.call(), run("return login.requests")], [None, None, 1])


class ClerkTest(RecipeWithCondition, CommandTest):
    flags = "FRONTEND_API"
    function = "skipCache"
    claim = "sts"
    audience = "azp"

    def claims(self, is_finished):
        return {"sts": "active" if is_finished else "pending"}


class FirebaseTest(RecipeWithCondition, CommandTest):
    flags = "securetoken"
    function = "getIdToken"
    claim = "email_verified"

    def claims(self, is_finished):
        return {"email_verified": is_finished}

    def finish_sign_up(self):
        # The cache keeps the token from before the confirmation.
        self.change(issued=self.sign())


class KeycloakTest(Recipe, CommandTest):
    flags = "REALM"
    function = "updateToken"


class CognitoTest(Recipe, CommandTest):
    flags = "POOL_ID"
    function = "fetchAuthSession"


class BetterAuthTest(RecipeWithCondition, CommandTest):
    flags = "BASE_HOST"
    function = "authClient"
    claim = "emailVerified"
    has_cache = False
    requests_to_find_no_session = 2

    def log_in(self, **options):
        token = super().log_in(**options)
        run("login.signIn()")
        return token

    def claims(self, is_finished):
        return {"emailVerified": is_finished}
