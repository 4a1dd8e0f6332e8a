"""Teams in Chromium: the example, and the JavaScript module with the tokens of login providers."""

import contextlib
import pathlib
import shlex
import signal
import sqlite3
import sys
import time

from browser import browser, center, clicking, run
from cluster import Cluster
from processes import KVWATCH, LIMIT, CommandTest, eventually, free_port
from provider import ISSUER, Provider, jwks, key
from selenium.webdriver.common.keys import Keys
from users import SECRET, sign

APP = pathlib.Path(__file__).parents[2] / "examples/todo/app.py"
RULES = ["--grant", "members.user_id=token.sub", "--grant", "tasks.project_id=members.project_id"]
UUID = "0b9f3c52-6a1e-4d7b-9c55-2f8e1a7d4c10"

# Like a login library, the function returns its cached token until that is refused.
OPEN = """
const [url, name, first, done] = arguments;
import(`${url}/v1/kvwatch.js`).then(({ LiveMap, parseRow }) => {
  const user = (window[name] = { cached: first, next: first, updates: [], errors: [] });
  const token = (last) => (user.cached = last?.refused ? user.next : user.cached);
  user.map = new LiveMap(url, { token, parse: parseRow });
  user.map.addEventListener("change", ({ detail }) => user.updates.push({ ...detail, time: Date.now() }));
  user.map.addEventListener("status", () => user.map.error && user.errors.push(user.map.error.message));
  done();
});
"""


def script(text, *arguments):
    return browser().execute_script(text, *arguments)


def token_of(user, signer):
    return signer.sign({"iss": ISSUER, "aud": "shop", "sub": user, "exp": time.time() + 3600})


class ProviderTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.sql("CREATE TABLE members(user_id text, project_id integer, PRIMARY KEY (user_id, project_id))")
        self.sql("CREATE TABLE tasks(id INTEGER PRIMARY KEY, project_id integer, title text)")
        self.sql("INSERT INTO tasks VALUES (1, 1, 'ours'), (2, 2, 'theirs')")
        self.kvwatch("install", self.file, "--table", "members", "--table", "tasks")
        self.provider = self.enterContext(Provider(jwks(key())))
        self.addCleanup(browser().get_log, "browser")
        self.addCleanup(browser().get, "about:blank")
        browser().get(self.provider.url)

    def open(self, *flags, **tokens):
        server = self.serve(self.file, "--allow-origin", self.provider.url, *flags)
        for name, token in tokens.items():
            browser().execute_async_script(OPEN, server.url, name, token)

    def expect(self, name, *titles):
        def shown():
            return script(f"return [{name}.map.status, ...[...{name}.map].flatMap(([, row]) => row.title ?? [])]")
        eventually(lambda: shown() == ["live", *titles], lambda: (shown(), script(f"return {name}.errors")))

    def test_members_come_and_go_across_a_rotation(self):
        self.sql("INSERT INTO members VALUES ('ann', 1)")
        self.open(*RULES, *self.provider.flags, "--jwt-audience", "shop", ann=token_of("ann", key()), bob=token_of("bob", key()))
        self.expect("ann", "ours")
        self.expect("bob")
        start = time.time()
        self.sql("INSERT INTO members VALUES ('bob', 1)")
        self.expect("bob", "ours")
        print(f"a new member had the project after {script('return bob.updates.at(-1).time') - start * 1000:.0f} ms")

        # Bob's next request has the new key. That makes the server withdraw the key of Ann's stream.
        new = key(name="next")
        self.provider.document = jwks(new)
        script("[ann.next, bob.cached] = arguments", token_of("ann", new), token_of("bob", new))
        with self.connect() as connection:
            connection.executescript("""
                BEGIN IMMEDIATE; INSERT INTO tasks VALUES (3, 1, 'secret'); DELETE FROM members WHERE user_id = 'bob'; COMMIT
            """)
        self.expect("bob")
        eventually(lambda: script("return ann.cached === ann.next"))
        self.sql("INSERT INTO tasks VALUES (4, 1, 'later secret')")
        self.expect("ann", "ours", "secret", "later secret")
        self.assertNotRegex(script("return JSON.stringify(bob.updates)"), "secret|theirs")

    def test_tokens_of_five_providers_work(self):
        rsa, now, page = key("RSA-2048"), int(time.time()), self.provider.url
        usual = rsa.jwk(use="sig", alg="RS256")
        for name, signer, document, audience, claims in [
            ("supabase", key(), {"keys": [key().jwk(alg="ES256", key_ops=["verify"], ext=True)]}, "authenticated",
             {"iss": "https://id.example/auth/v1", "sub": UUID, "aud": "authenticated", "role": "authenticated", "user_metadata": {}}),
            ("auth0", rsa, {"keys": [usual | {"x5c": ["".join(rsa.certificate().splitlines()[1:-1])]}]}, "https://shop.example",
             {"iss": ISSUER, "sub": "auth0|5f7c8ec7", "aud": ["https://shop.example", f"{ISSUER}userinfo"], "azp": "client"}),
            ("clerk", rsa, {"keys": [usual]}, page,
             {"iss": "https://clerk.example", "sub": "user_2NNEqL2n", "azp": page, "nbf": now - 10, "sid": "sess_2O", "v": 2}),
            ("firebase", rsa, {rsa.id: rsa.certificate()}, "shop",
             {"iss": "https://id.example/shop", "sub": "kT3xW9", "aud": "shop", "firebase": {"sign_in_provider": "password"}}),
            ("keycloak", rsa, {"keys": [rsa.jwk(kid="other", use="enc", alg="RSA-OAEP"), usual]}, "shop",
             {"iss": "https://id.example/realms/main", "sub": UUID, "aud": ["shop", "account"], "azp": "web", "typ": "Bearer"}),
        ]:
            self.provider.document = document
            self.sql("REPLACE INTO members VALUES (?, 1)", claims["sub"])
            flags = ["--jwt-key-url", f"{page}/keys@{name}", "--jwt-issuer", claims["iss"], "--jwt-audience", audience]
            self.open(*RULES, *flags, **{name: signer.sign(claims | {"iat": now, "exp": now + 3600})})
            self.expect(name, "ours")

    def test_a_token_without_rows_gives_an_empty_map(self):
        file = self.directory / "secret"
        def renew(suffix, *projects):
            """Returns a token, and withdraws the secret of the previous one."""
            file.with_name("next").write_text(SECRET + suffix)
            file.with_name("next").replace(file)
            rows = [{"table": "tasks", "where": {"project_id": it}} for it in projects]
            return sign({"sub": "ann", "exp": time.time() + 3600, "kvwatch": {"rows": rows}}, SECRET + suffix)
        self.open("--key", "tasks=project_id", "--jwt-key-file", file, ann=renew("a"))
        self.expect("ann")
        script("ann.cached = ann.next = arguments[0]", renew("b", 1))
        self.expect("ann", "ours")
        script("ann.cached = ann.next = arguments[0]", renew("c"))
        self.expect("ann")


class ExampleTest(CommandTest):
    def test_teams_on_sqlite(self):
        self.use_example(self.directory / "to do.db")

    def test_teams_on_postgres(self):
        self.use_example(self.enterContext(Cluster("wal_level = logical")).url())

    def test_news_on_sqlite(self):
        self.read_news(self.directory / "to do.db")

    def test_news_on_postgres(self):
        self.read_news(self.enterContext(Cluster("wal_level = logical")).url())

    def test_a_double_click_removes_one_item(self):
        self.open_garden()
        for action, text in [("add", "Dig"), ("add", "Rake"), ("add", "Sow"), ("invite", "fay"), ("invite", "gus")]:
            self.enter(action, text)
        self.expect_items("Dig", "Rake", "Sow", "Eve", "fay", "gus")
        for selector, left in [(".tasks button", "Rake Sow Eve fay gus"), (".team li:nth-child(2) button", "Rake Sow Eve gus")]:
            # Equal widths put the next item's button under the pointer.
            script("document.head.append(Object.assign(document.createElement('style'), { textContent: 'li span { display: inline-block; width: 5em }' }))")
            position = center(selector)
            for count in [1, 2]:
                with clicking(position, count):
                    pass
                self.expect_items(*left.split())
        # Writes go out in order, so this one follows any write of a second click.
        self.enter("invite", "hal")
        self.expect_items("Rake", "Sow", "Eve", "gus", "hal")

    def test_a_change_during_a_click_keeps_it(self):
        project = self.open_garden()
        self.enter("add", "Dig")
        self.enter("invite", "fay")
        self.expect_items("Dig", "Eve", "fay")
        with clicking(center(".tasks button")):
            self.post("invite", "fay", project, "gus")
            self.expect_items("Dig", "Eve", "fay", "gus")
        self.expect_items("Eve", "fay", "gus")
        with clicking(center(".team li:nth-child(2) button")):
            self.post("remove", "fay", project, "gus")
            self.expect_items("Eve", "fay")
        self.expect_items("Eve")

    def test_focus_and_selection_outlast_changes(self):
        project = self.open_garden()
        self.enter("invite", "fay")
        self.expect_items("Eve", "fay")
        script("const [name, button] = document.querySelector('.team li:nth-child(2)').children; button.focus(); getSelection().selectAllChildren(name)")
        self.post("invite", "eve", project, "bob")
        with contextlib.closing(sqlite3.connect(self.directory / "to do.db", timeout=LIMIT)) as file, file:
            file.execute("UPDATE users SET name = 'Zoe'")
        self.expect_items("bob", "fay", "Zoe")
        self.assertEqual(script("return [...document.querySelectorAll('.team span')].map((name) => name.textContent)"), ["bob", "fay", "Zoe"])
        self.assertEqual(script("return [document.activeElement.previousSibling?.textContent, `${getSelection()}`]"), ["fay", "fay"])

    def test_refused_writes_on_sqlite(self):
        self.refuse_writes(self.directory / "to do.db")

    def test_refused_writes_on_postgres(self):
        self.refuse_writes(self.enterContext(Cluster("wal_level = logical")).url())

    def test_the_page_waits_for_kvwatch(self):
        command = self.start_app(self.directory / "to do.db")
        self.enter("create", "Garden")
        self.expect_writes("Create project “Garden”: saved, waiting for the list…")
        self.start(KVWATCH, *command)
        self.expect_items("Eve")
        self.expect_writes()

    def test_saved_writes_show_during_an_outage(self):
        self.open_garden()
        self.server.kill()
        for action, text in [("create", "Shed"), ("invite", "fay"), ("post", "Rain"), ("add", "Dig")]:
            self.enter(action, text)
        labels = ["Create project “Shed”", "Add member “fay”", "Post to users “Rain”"]
        self.expect_writes(*[f"{label}: saved, waiting for the list…" for label in labels])
        self.assertFalse(self.asks_before_leaving())
        script("new MutationObserver(() => (window.items ??= document.querySelectorAll('li').length)).observe(document.querySelector('#writes'), { childList: true })")
        self.start(*self.server.process.args)
        self.expect_writes()
        # The lists had all rows before the first line went.
        self.assertEqual(script("return items"), 5)
        self.expect_items("Dig", "Eve", "fay", "Eve", "Rain")

    def test_the_page_fits_a_phone(self):
        self.open_garden()
        self.use_a_phone()
        url = "https://example.com/" + "x" * 150
        for action in ["add", "invite", "post", "create"]:
            self.enter(action, url)
        self.expect_items("Eve", "Eve", *[url] * 3)
        self.assertLessEqual(script("return document.documentElement.scrollWidth"), 390)
        heights = script("return [...document.querySelectorAll('button, input')].map((control) => control.offsetHeight).filter(Boolean)")
        self.assertGreaterEqual(min(heights), 44)

    def test_failed_writes_can_be_sent_again(self):
        self.open_garden()
        script("window.working = fetch; window.fetch = async (url, init) => (init?.method === 'POST' && url.startsWith('/') ? { status: 500 } : working(url, init))")
        for action, text in [("add", "Dig"), ("add", "Rake"), ("add", "Sow"), ("invite", "Fay"), ("create", "Shed"), ("post", "Rain")]:
            self.enter(action, text)
        labels = ["Add task “Dig”", "Add task “Rake”", "Add task “Sow”", "Add member “Fay”", "Create project “Shed”", "Post to users “Rain”"]
        self.expect_writes(*[f"{label}: not saved (status 500)" for label in labels])
        self.expect_items("Eve")
        self.assertTrue(self.asks_before_leaving())
        script("window.fetch = working")
        browser().find_element("css selector", "#writes p:nth-child(3) button:last-child").click()
        for _ in range(5):
            browser().find_element("css selector", "#writes button").click()
        self.expect_items("Dig", "Rake", "Eve", "fay", "Eve", "Rain")
        self.expect_writes()

    def test_a_lost_response_duplicates_nothing(self):
        self.open_garden()
        script("window.working = fetch; window.fetch = async (url, init) => ((response) => (url.match(/^.(create|post|publish)/) ? { status: 504 } : response))(await working(url, init))")
        self.enter("create", "Shed")
        self.enter("post", "Rain")
        script("const form = document.querySelector('aside form'); form[0].value = 'Sun'; form[2].click()")
        self.expect_writes(*[f"{label}: not saved (status 504)" for label in ["Create project “Shed”", "Post to users “Rain”", "Post publicly “Sun”"]])
        script("window.fetch = working; document.querySelectorAll('#writes button:first-of-type').forEach((button) => button.click())")
        # The same text in a new request is no repeat.
        self.enter("post", "Rain")
        self.enter("post", "Snow")
        self.expect_writes()
        self.expect_items("Eve", "Eve", "Rain", "Sun", "Rain", "Snow")

    def test_a_repeated_create_restores_no_member(self):
        self.open_garden()
        self.post("create", "ann", "", "Shed")
        with contextlib.closing(sqlite3.connect(self.directory / "to do.db", timeout=LIMIT)) as file:
            [[shed]] = file.execute("SELECT id FROM projects WHERE name = 'Shed'")
            self.post("invite", "ann", shed, "bob")
            self.post("remove", "bob", shed, "ann")
            self.assertEqual([self.post("create", user, shed, "Shed") for user in ["ann", "gus"]], [200, 200])
            self.assertEqual(file.execute("SELECT user_id FROM members WHERE project_id = ?", [shed]).fetchall(), [("bob",)])
            self.assertEqual(file.execute("SELECT count(*) FROM projects WHERE name = 'Shed'").fetchall(), [(2,)])

    def use_a_phone(self):
        browser().execute_cdp_cmd("Emulation.setDeviceMetricsOverride", {"width": 390, "height": 700, "deviceScaleFactor": 1, "mobile": False})
        self.addCleanup(browser().execute_cdp_cmd, "Emulation.clearDeviceMetricsOverride", {})

    def fail_writes_on_a_phone(self):
        """Fills the list of unsaved writes, below a long list of tasks."""
        project = self.open_garden()
        with contextlib.closing(sqlite3.connect(self.directory / "to do.db", timeout=LIMIT)) as file, file:
            file.executemany("INSERT INTO tasks VALUES (?, ?, 'Dig')", [(number, project) for number in range(40)])
        self.expect_items("Eve", *["Dig"] * 40)
        self.use_a_phone()
        self.app.process.send_signal(signal.SIGSTOP)
        for _ in range(8):
            self.enter("create", "Shed")
        self.app.kill()
        self.expect_writes(*["Create project “Shed”: not saved (Failed to fetch)"] * 8)

    def test_the_newest_failure_stays_in_view(self):
        self.fail_writes_on_a_phone()
        self.assert_always_in_view("#writes p:last-child button:last-child")

    def test_unsaved_writes_never_cover_the_focus(self):
        self.fail_writes_on_a_phone()
        is_on_top = "const { x, bottom } = document.activeElement.getBoundingClientRect(); return document.elementFromPoint(x + 5, bottom - 5) === document.activeElement"
        for stroke in [Keys.TAB] * 42 + [Keys.SHIFT + Keys.TAB] * 42:
            browser().switch_to.active_element.send_keys(stroke)
            self.assertTrue(script(is_on_top))

    def test_every_write_looks_pending(self):
        self.open_garden()
        self.enter("add", "Dig")
        self.enter("invite", "fay")
        self.expect_items("Dig", "Eve", "fay")
        self.expect_writes()
        self.assertFalse(self.asks_before_leaving())
        self.app.process.send_signal(signal.SIGSTOP)
        script("for (const button of ['.tasks button', '.team li:last-child button']) document.querySelector(button).click()")
        for action, text in [("post", "Rain"), ("create", "Shed"), ("invite", "gus")]:
            self.enter(action, text)
        self.assertTrue(self.asks_before_leaving())
        labels = ["Finish “Dig”", "Remove “fay”", "Post to users “Rain”", "Create project “Shed”", "Add member “gus”"]
        self.expect_writes(*[f"{label}: saving…" for label in labels])
        self.app.process.send_signal(signal.SIGCONT)
        self.expect_items("Eve", "gus", "Eve", "Rain")
        self.expect_writes()
        self.assertFalse(self.asks_before_leaving())

    def test_each_field_says_what_it_takes(self):
        self.open_garden()
        script("for (const field of document.querySelectorAll('input')) field.value = field.placeholder")
        fits = "return [...document.querySelectorAll('input')].map((field) => field.value !== '' && field.scrollWidth <= field.clientWidth)"
        self.assertEqual(script(fits), [True] * 4)

    def test_an_unsaved_task_looks_pending(self):
        self.open_garden()
        mark = "return getComputedStyle(document.querySelector('.tasks span'), '::after').content"
        self.app.process.send_signal(signal.SIGSTOP)
        self.enter("add", "Rake")
        self.assertIn("saving", script(mark))
        self.app.process.send_signal(signal.SIGCONT)
        eventually(lambda: script(mark) == "none")
        self.expect_items("Rake", "Eve")

    def test_the_last_member_cannot_leave(self):
        self.open_garden()
        script("document.querySelector('.team button').click()")
        self.expect_writes("Remove “Eve”: not saved (a project needs a member, and you are the last one)")
        self.enter("add", "Rake")
        self.expect_items("Rake", "Eve")

    def test_a_failed_write_shows_on_a_long_page(self):
        self.open_garden()
        script("document.querySelector('main').style.height = '300vh'")
        self.app.kill()
        self.enter("create", "Shed")
        self.expect_writes("Create project “Shed”: not saved (Failed to fetch)")
        self.assert_always_in_view("#writes")

    def test_an_outage_shows_on_a_long_page(self):
        self.open_garden()
        script("document.querySelector('main').style.height = '300vh'")
        self.server.kill()
        eventually(lambda: "unreachable" in script("return document.querySelector('#status').textContent"))
        self.assert_always_in_view("#status")

    def assert_always_in_view(self, selector):
        for position in [0, 1, 10]:
            script("scrollTo(0, arguments[0] * innerHeight)", position)
            is_on_top = "const [selector, { x, y }] = arguments; return Boolean(document.elementFromPoint(x, y)?.closest(selector))"
            self.assertTrue(script(is_on_top, selector, center(selector)), position)

    def test_the_page_works_at_its_ip_address(self):
        self.open_garden()
        browser().get(browser().current_url.replace("localhost", "127.0.0.1"))
        self.expect_items("Eve")

    def test_refuses_names_of_only_spaces(self):
        project = self.open_garden()
        for action in ["add", "invite", "create", "post"]:
            self.assertEqual(self.post(action, "eve", project, "  "), 400)
            self.assertTrue(script("return arguments[0].validity.valueMissing", self.enter(action, "  ")))
        self.assertEqual(self.post("create", "%20", project, "Shed"), 403)
        self.enter("invite", " bob ")
        self.expect_items("Eve", "bob")
        self.expect_writes()

    def refuse_writes(self, database):
        project = self.open_garden(database)
        # A member may repeat a write, although the second one changes nothing.
        for user, status in [("ann", 403), ("eve", 200), ("eve", 200)]:
            self.assertEqual([self.post(action, user, project, "bob") for action in ["add", "done", "invite", "remove"]], [status] * 4)
        self.assertEqual([self.post(action, "ann", "", "Shed") for action in ["create", "create"]], [200, 200])
        # Once the page shows zoe, it has also removed the task that the earlier writes added.
        self.post("invite", "eve", project, "zoe")
        self.expect_items("Eve", "zoe")
        # Without kvwatch, the page still shows the project that Eve has left.
        self.server.kill()
        self.assertEqual(self.post("remove", "eve", project, "eve"), 200)
        self.enter("add", "Rake")
        self.expect_writes("Add task “Rake”: not saved (you are no longer a member of this project)")
        self.assertEqual(browser().find_element("css selector", "#writes button:not([hidden])").text, "Discard")
        self.assertEqual(script("return document.querySelector('.tasks').textContent"), "")

    def post(self, action, user, project, value):
        request = "return (await fetch(args[0], { method: 'POST', body: JSON.stringify(args[1]) })).status"
        return run(request, f"/{action}?user={user}", {"project": project, "value": value, "task": "1", "request": "1"})

    def enter(self, action, text):
        field = browser().find_element("css selector", f"[action='/{action}'] input")
        field.send_keys(text + "\n")
        return field

    def expect_items(self, *texts):
        shown = "return [...document.querySelectorAll('#status, li span')].map((item) => item.textContent)"
        eventually(lambda: sorted(script(shown)) == sorted(["live", *texts]), lambda: script(shown))

    def expect_writes(self, *texts):
        shown = "return [...document.querySelectorAll('#writes p')].map(({ children: [label, state] }) => `${label.textContent}: ${state.textContent}`)"
        eventually(lambda: script(shown) == list(texts), lambda: script(shown))

    def asks_before_leaving(self):
        """The driver would dismiss the dialog itself, so this sends only its event."""
        return script("return !dispatchEvent(new Event('beforeunload', { cancelable: true }))")

    def open_garden(self, database=None):
        """Opens Eve's page with one project, and returns the project's id."""
        self.server = self.start(KVWATCH, *self.start_app(database or self.directory / "to do.db"))
        self.server.line()
        browser().refresh()
        self.expect_items()
        self.enter("create", "Garden")
        self.expect_items("Eve")
        return script("return document.querySelector('section').id")

    def start_app(self, database):
        """Opens Eve's page without kvwatch. Returns the arguments that the example prints for the server."""
        self.app = self.start(sys.executable, APP, database, self.directory / "secret", "--port", 0, "--lifetime", 3,
                              "--kvwatch", f"http://127.0.0.1:{free_port()}")
        command = shlex.split("".join(iter(self.app.line, "\n")).replace("\\\n", ""))[1:]
        self.addCleanup(browser().get_log, "browser")
        self.addCleanup(browser().get, "about:blank")
        browser().get(command[command.index("--allow-origin") + 1] + "/?user=eve")
        return command

    def open_example(self, database):
        """Opens Eve's page, with a frame for Ann and one for Bob. Returns the server and its arguments."""
        command = self.start_app(database)
        server = self.start(KVWATCH, *command)
        server.line()
        browser().refresh()
        script("""
            window.eve = window;
            for (const name of ["ann", "bob"]) document.body.append(Object.assign(document.createElement("iframe"), { name, src: `?user=${name}` }));
        """)
        return server, command

    def read_news(self, database):
        server, _ = self.open_example(database)

        def expect(user, numbers, has_older):
            shown = f"""
                const all = (selector) => [...{user}.document.querySelectorAll(selector)].map((item) => item.textContent);
                return [all("#news span").map(Number), all("#older:not([hidden])").length > 0];
            """
            eventually(lambda: script(shown) == [list(numbers), has_older], lambda: (script(shown), server.messages))

        # Even numbers are public. New rows push none out of an open page.
        eventually(lambda: script("return document.querySelector('#status').textContent") == "live")
        submit = "const form = document.querySelector('aside form'); form[0].value = arguments[0]; form[2 - arguments[0] % 2].click()"
        for number in range(1, 51):
            script(submit, number)
        expect("eve", range(50, 0, -1), has_older=False)

        browser().refresh()
        script("window.eve = window; document.body.append(Object.assign(document.createElement('iframe'), { name: 'visitor', src: '/' }))")
        expect("eve", range(50, 30, -1), has_older=True)
        expect("visitor", range(50, 10, -2), has_older=True)
        script("for (const user of [eve, visitor]) user.document.querySelector('#older').click()")
        expect("eve", range(50, 10, -1), has_older=True)
        expect("visitor", range(50, 0, -2), has_older=False)
        for number in [51, 52]:
            script(submit, number)
        expect("eve", range(52, 10, -1), has_older=True)
        expect("visitor", range(52, 0, -2), has_older=False)
        self.assertEqual(script("return visitor.performance.getEntriesByName(`${location.origin}/token`).length"), 0)
        self.assertEqual(run("return (await fetch('/publish', { method: 'POST' })).status"), 403)

    def use_example(self, database):
        server, command = self.open_example(database)

        def expect(**texts):
            def shown():
                return {it: script(f"return [...{it}.document.querySelectorAll('#status, main h2, li span')].map((it) => it.textContent)") for it in texts}
            eventually(lambda: shown() == {user: ["live", *text.split()] for user, text in texts.items()}, lambda: (shown(), server.messages))

        def submit(user, action, text):
            script(f"const form = {user}.document.querySelector(`[action='/{action}']`); form[0].value = arguments[0]; form[1].click()", text)

        expect(ann="", bob="", eve="")
        submit("ann", "create", "Garden")
        expect(ann="Garden Ann", bob="")
        submit("ann", "invite", "Bob")
        submit("ann", "add", "<b>Zoë")
        expect(ann="Garden <b>Zoë Ann Bob", bob="Garden <b>Zoë Ann Bob", eve="")
        users = browser().execute_async_script("""
            const [url, done] = arguments;
            import(`${url}/v1/kvwatch.js`).then(async ({ LiveMap, parseRow }) => {
              const map = new LiveMap(url, { table: "users", parse: parseRow, token: async () => (await fetch("/token?user=bob")).text() });
              await map.ready;
              map.close();
              done([...map.values()]);
            })""", "http://" + command[command.index("--listen") + 1])
        self.assertEqual(users, [{"id": "ann", "name": "Ann"}, {"id": "bob", "name": "Bob"}])
        script("""
            const list = ann.document.querySelector(".tasks");
            window.counts = [1];
            new MutationObserver(() => counts.at(-1) === list.children.length || counts.push(list.children.length)).observe(list, { childList: true });
        """)
        # Without kvwatch, only an optimistic task can show.
        server.kill()
        submit("ann", "add", "Rake")
        self.assertEqual(script("return counts"), [1, 2])
        server = self.start(KVWATCH, *command)
        expect(ann="Garden <b>Zoë Rake Ann Bob", bob="Garden <b>Zoë Rake Ann Bob")
        script("bob.document.querySelector('.tasks li:last-child button').click()")
        expect(ann="Garden <b>Zoë Ann Bob", bob="Garden <b>Zoë Ann Bob")
        self.assertEqual(script("return counts"), [1, 2, 1])
        script("const { fetch } = ann; ann.fetch = async (url, init) => (/^.add/.test(url) ? { status: 500 } : fetch(url, init))")
        submit("ann", "add", "Lost")
        expect(ann="Garden <b>Zoë Ann Bob")
        self.assertEqual(script("return ann.document.querySelector('#writes strong').textContent"), "not saved (status 500)")
        server.kill()
        script("for (const list of ['.tasks', '.team']) bob.document.querySelector(`${list} button`).click()")
        server = self.start(KVWATCH, *command)
        expect(ann="", bob="Garden Bob", eve="")
