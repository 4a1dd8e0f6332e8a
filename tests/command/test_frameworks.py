"""The recipes of docs/browser/frameworks.md, with the real libraries under Vite's dev server."""

import collections
import contextlib
import json
import re

import httpx
import teams
from browser import browser, run
from manual.pages import ROOT, example
from processes import LIMIT, CommandTest, eventually, free_port
from selenium.common import WebDriverException
from users import SECRET, bearer

PAGE = "docs/browser/frameworks.md"
PACKAGES = ROOT / "tests/command/frameworks/node_modules"
# More than the six connections that a browser allows to a host.
SAVES = 8
AUTH = """
export const auth = { getToken: () => sessionStorage.getItem("token"), logOut: async () => sessionStorage.clear() };
window.auth = auth;
"""
INDEX = """<!doctype html>
<link rel="icon" href="data:,"><div id="app"></div><script type="module" src="/main.js"></script>
"""


class ViteTest(CommandTest):
    """The page's user is 7, who is a member of the projects 1 and 2."""

    def setUp(self):
        self.assertTrue(PACKAGES.is_dir(), "run `npm ci` in tests/command/frameworks")
        super().setUp()
        self.commit("""
            CREATE TABLE members(user_id INTEGER, project_id INTEGER, PRIMARY KEY(user_id, project_id));
            CREATE TABLE projects(id INTEGER PRIMARY KEY, name TEXT);
            CREATE TABLE tasks(id INTEGER PRIMARY KEY, project_id INTEGER, title TEXT);
            INSERT INTO members VALUES(7, 1), (7, 2), (8, 3);
            INSERT INTO projects VALUES(1, 'home'), (2, 'work'), (3, 'club');
            INSERT INTO tasks VALUES(1, 1, 'milk'), (9, 3, 'ball')
        """)
        (self.directory / "secret").write_text(SECRET)
        (self.directory / "operator").write_text("operator")
        self.app = self.directory / "app"
        self.start_server()

    def commit(self, statements):
        with self.connect() as connection:
            connection.executescript(f"BEGIN IMMEDIATE; {statements}; COMMIT")

    def start_server(self, port=0, *flags):
        self.server = self.serve(
            self.file, "--grant=members.user_id=token.sub", "--grant=projects.id=members.project_id",
            "--grant=tasks.project_id=members.project_id", "--jwt-audience=kvwatch", "--allow-origin=*",
            "--jwt-key-file", self.directory / "secret", "--token-file", self.directory / "operator", *flags, port=port,
        )

    def open(self, files, plugin="const plugin = () => [];"):
        """Serves an application with these files, and logs in."""
        port = free_port()
        config = {
            "cacheDir": str(self.directory / "cache"),
            "resolve": {"alias": {"kvwatch": str(self.app / "kvwatch.js")}},
            # Otherwise, the file watcher drops a save that comes within 50 ms of the last one.
            "server": {"host": "127.0.0.1", "port": port, "strictPort": True,
                       "watch": {"awaitWriteFinish": {"stabilityThreshold": 10, "pollInterval": 10}}},
        }
        self.files = files | {
            "auth.js": AUTH,
            "index.html": INDEX,
            "kvwatch.js": (ROOT / "http/js/kvwatch.js").read_text(),
            "live.js": example(PAGE, "new LiveMap").replace("http://127.0.0.1:8080", self.server.url) + "\nwindow.map = map;",
            "vite.config.mjs": f"{plugin} export default {{ plugins: [plugin()], ...{json.dumps(config)} }};",
        }
        self.app.mkdir()
        (self.app / "node_modules").symlink_to(PACKAGES)
        for name, text in self.files.items():
            (self.app / name).write_text(text)
        self.vite = self.start("node", PACKAGES / "vite/bin/vite.js", self.app, "--configLoader", "native")
        # Vite probes its port with a listener that it closes again, so only this line says that it serves.
        while "Local" not in self.vite.line():
            pass
        self.addCleanup(browser().get_log, "browser")
        self.addCleanup(browser().get, "about:blank")
        self.url = f"http://127.0.0.1:{port}"
        # The login needs a document of this origin.
        browser().get(f"{self.url}/auth.js")
        self.log_in("7")

    def log_in(self, user):
        run("sessionStorage.setItem('token', args[0])", teams.token(sub=user))
        browser().get(self.url)

    def log_out(self):
        def has_reloaded():
            # The driver may fail a command while the page navigates by itself.
            with contextlib.suppress(WebDriverException):
                return run("return !window.isOld && document.readyState === 'complete'")

        with contextlib.suppress(WebDriverException):
            run("window.isOld = true;" + example(PAGE, "logOut"))
        eventually(has_reloaded, self.explain)

    def explain(self):
        return run("return document.body.innerHTML"), browser().get_log("browser"), self.vite.messages


class ComponentTest(ViteTest):
    def expect(self, *titles, status="live"):
        shown = "return [document.querySelector('ul')?.className, ...[...document.querySelectorAll('li')].map((item) => item.textContent)]"
        eventually(lambda: collections.Counter(run(shown)) == collections.Counter([status, *titles]), self.explain)

    def streams(self):
        metrics = httpx.get(f"{self.server.url}/metrics", headers=bearer("operator"), timeout=LIMIT, verify=False).text
        return int(re.search(r"(?m)^kvwatch_http_streams (\d+)$", metrics)[1])

    def save(self, name, version):
        """Changes a module, and waits until the page has run it."""
        mark = f"{name} {version}"
        script, end, markup = self.files[name].partition("</script>")
        # Vite must never read half of a file.
        draft = self.directory / "draft"
        draft.write_text(f"{script}\nwindow.saves?.add('{mark}');\n{end}{markup}")
        draft.replace(self.app / name)
        eventually(lambda: run("return window.saves.has(args[0])", mark), self.explain)

    def check_recipe(self, component, containing, plugin, main):
        """`main` mounts the component with project 1, and defines `openProject`."""
        self.open({component: example(PAGE, containing), "main.js": f'import Tasks from "./{component}"; {main}'}, plugin)
        self.expect("milk")
        self.check_hot_reloading(component)
        self.check_selecting()
        self.log_out()
        self.expect(status="connecting")
        eventually(lambda: self.streams() == 0, self.streams)
        run("openProject(3)")
        self.log_in_without_reload("8")
        self.expect("ball")
        self.check_visiting()

    def log_in_without_reload(self, user):
        run("sessionStorage.setItem('token', args[0]); await map.sync()", teams.token(sub=user))

    def check_selecting(self):
        self.commit(";".join(f"INSERT INTO tasks VALUES({number}, 2, {number})" for number in range(10, 130)))
        # Rows that reach the server after the selection would all enter the window.
        run("await map.sync(); openProject(2)")
        self.expect(*map(str, range(80, 130)))
        run("document.querySelector('button').click()")
        self.expect(*map(str, range(30, 130)))

    def check_visiting(self):
        self.server.kill()
        self.commit("UPDATE tasks SET title = 'milk' WHERE id = 1; INSERT INTO tasks VALUES(2, 1, 'party')")
        self.start_server(httpx.URL(self.server.url).port, "--public=tasks if title=party", "--key=tasks=project_id")
        self.log_out()
        self.expect("party")
        self.log_in_without_reload("7")
        self.expect("milk", "party")

    def check_hot_reloading(self, component):
        # A full reload would hide a leak. It loses this set, which fails the test.
        run("window.saves = new Set()")
        title = "milk"
        for name in [component, "live.js", "auth.js"]:
            for version in range(SAVES):
                self.save(name, version)
                self.expect(title)
            title = f"after {name}"
            self.sql("UPDATE tasks SET title = ? WHERE id = 1", title)
            self.expect(title)
            eventually(lambda: self.streams() == 1, self.streams)

    def test_react_survives_saves_and_logins(self):
        self.check_recipe("Tasks.jsx", "useSyncExternalStore", 'import plugin from "@vitejs/plugin-react";', """
            import { StrictMode, createElement } from "react";
            import { createRoot } from "react-dom/client";
            const root = createRoot(app);
            window.openProject = (project) => root.render(createElement(StrictMode, null, createElement(Tasks, { project })));
            openProject(1);
        """)

    def test_vue_survives_saves_and_logins(self):
        self.check_recipe("Tasks.vue", "shallowRef", 'import plugin from "@vitejs/plugin-vue";', """
            import { createApp, h, ref } from "vue";
            const project = ref(1);
            window.openProject = (id) => (project.value = id);
            createApp({ render: () => h(Tasks, { project: project.value }) }).mount(app);
        """)

    def test_svelte_survives_saves_and_logins(self):
        self.check_recipe("Tasks.svelte", "toStore", 'import { svelte as plugin } from "@sveltejs/vite-plugin-svelte";', """
            import { mount } from "svelte";
            import { SvelteMap } from "svelte/reactivity";
            const state = new SvelteMap([["project", 1]]);
            window.openProject = (id) => state.set("project", id);
            mount(Tasks, { target: app, props: { get project() { return state.get("project"); } } });
        """)


class TanStackTest(ViteTest):
    def expect(self, text):
        eventually(lambda: run("return app.textContent") == text, self.explain)

    def test_a_join_follows_changes_and_restarts(self):
        render = """
            window.shown = [];
            const render = (rows) => shown.push((app.textContent = rows.map((row) => `${row.project}/${row.title}`).join(" ")));
        """
        self.open({"collections.js": example(PAGE, "toCollection"), "main.js": render + example(PAGE, "innerJoin")})
        self.expect("home/milk")
        self.commit("INSERT INTO tasks VALUES(2, 2, 'mail'), (3, 1, 'tea'), (4, 2, 'call')")
        self.expect("work/call home/tea work/mail")
        self.commit("DELETE FROM tasks WHERE id = 3")
        self.expect("work/call work/mail home/milk")

        # A row with a new owner has a new key in the map, but the same key in the collection.
        self.commit("UPDATE tasks SET project_id = 1 WHERE id = 4")
        self.expect("home/call work/mail home/milk")
        self.commit("UPDATE tasks SET project_id = 3 WHERE id = 4")
        self.expect("work/mail home/milk")

        # The manual warns that a listener sees half of this transaction.
        self.commit("UPDATE projects SET name = 'job' WHERE id = 2; UPDATE tasks SET title = 'post' WHERE id = 2")
        self.expect("job/post home/milk")
        self.assertTrue({"job/mail home/milk", "work/post home/milk"} & set(run("return shown")))

        # Without triggers, a new server has no history, and must send a state.
        self.server.kill()
        self.commit("DELETE FROM tasks WHERE id = 2; UPDATE tasks SET title = 'oats' WHERE id = 1; INSERT INTO tasks VALUES(5, 2, 'plan')")
        self.start_server(httpx.URL(self.server.url).port)
        self.expect("job/plan home/oats")
