"""The snippets of docs/browser/lists.md in Chromium, against the guide's tables and rules."""

import re
import time

from browser import browser, run
from manual.pages import ROOT, example
from processes import CommandTest, eventually
from users import SECRET, sign

PAGE = "docs/browser/lists.md"
# Board 1 is public, and board 2 is for members.
PUBLIC = list(range(1, 121))
PRIVATE = [201, 202]
OPEN = """
const [code, token] = args;
window.auth = { token, getToken: () => auth.token, logOut: async () => (auth.token = null) };
window.render = (posts) => (window.shown = posts.map((post) => post.id));
const script = Object.assign(document.createElement("script"), { type: "module", textContent: code });
document.head.append(script);
"""


def user_token():
    return sign({"sub": "7", "aud": "shop", "exp": time.time() + 3600})


class ForumTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.file = self.directory / "forum.db"
        self.sql("PRAGMA journal_mode = WAL")
        for table in re.findall(r'CREATE TABLE [^;"]+', (ROOT / PAGE).read_text()):
            self.sql(table)
        self.sql("INSERT INTO boards VALUES(1, 'public'), (2, 'members')")
        self.sql("INSERT INTO users VALUES(7, 'Ann', 'members')")
        for board, posts in [(1, PUBLIC), (2, PRIVATE)]:
            self.sql("INSERT INTO posts SELECT value, ?, '', value + 1000 FROM json_each(?)", board, str(posts))
        rules = self.directory / "forum.rules"
        rules.write_text(example(PAGE, "key boards="))
        secret = self.directory / "secret"
        secret.write_text(SECRET)
        self.server = self.serve(self.file, "--rules", rules, "--jwt-key-file", secret, "--jwt-audience", "shop")

    def open(self, token=None):
        """Runs the first snippet, and leaves its names to the later ones."""
        self.addCleanup(browser().get_log, "browser")
        self.addCleanup(browser().get, "about:blank")
        browser().get(f"{self.server.url}/livez")
        run(OPEN, example(PAGE, "render(") + "\nObject.assign(window, { LiveMap, token, map, posts });", token)
        self.expect(PUBLIC[-50:])

    def scroll_back(self):
        self.assertEqual(run(example(PAGE, "function show") + "\nObject.assign(window, { show, wanted }); return shown;"), PUBLIC[-100:])

    def load_authors(self):
        run(example(PAGE, "loadAuthors") + "\nObject.assign(window, { people, authors });")

    def expect_authors(self, expected):
        names = "return authors.rows.map((author) => author.id).sort((one, other) => one - other)"
        eventually(lambda: run(names) == list(expected), lambda: (run(names), run("return `${people.error}`")))

    def expect(self, posts):
        eventually(lambda: run("return window.shown") == posts, lambda: (run("return window.shown"), browser().get_log("browser")))

    def keys(self):
        return run("return [...map.keys()].sort()")

    def test_a_window_neither_evicts_nor_refills(self):
        self.open()
        self.sql("INSERT INTO posts VALUES(1000, 1, '', 7)")
        self.expect([*PUBLIC[-50:], 1000])
        self.sql("DELETE FROM posts WHERE id >= 120")
        self.expect(PUBLIC[-50:-1])

    def test_a_list_scrolls_back_and_trims(self):
        self.open()
        self.scroll_back()
        self.assertEqual(run("await show(1, 150); return shown"), PUBLIC)
        self.assertEqual(run("await show(1, 10); return shown"), PUBLIC[-10:])

    def test_a_list_outlasts_purges_and_imports(self):
        self.open()
        self.scroll_back()
        run(example(PAGE, "isShort"))
        self.sql("DELETE FROM posts WHERE id > 10")
        self.expect(PUBLIC[:10])
        for last in range(1010, 3000, 1000):
            self.sql("INSERT INTO posts SELECT value, 1, '', 7 FROM json_each(?)", str(list(range(last - 999, last + 1))))
            run("await map.sync()")
        self.expect(list(range(1911, 2011)))
        self.assertEqual(run("await show(2, 50); await map.sync(); return shown"), [])

    def test_authors_follow_the_shown_posts(self):
        self.sql("INSERT INTO users SELECT value, '', 'public' FROM json_each(?)", str(list(range(1001, 2500))))
        self.open()
        self.load_authors()
        self.expect_authors(range(1071, 1121))
        self.scroll_back()
        self.expect_authors(range(1021, 1121))
        self.sql("INSERT INTO posts SELECT id, 1, '', id FROM users WHERE id > 1120")
        run("await map.sync(); await show(1, 1000)")
        eventually(lambda: run("return posts.rows.every((post) => authors.get(post.author_id))"))
        run("await show(1, 1450)")
        self.expect_authors(range(1001, 2500))
        run("await show(1, 50)")
        self.expect_authors(range(2450, 2500))

    def test_a_hidden_author_causes_no_retry(self):
        self.sql("UPDATE posts SET author_id = 7")
        self.open()
        # Otherwise the first state may lack that update, and the new author would cause a request later.
        run("await map.sync()")
        self.load_authors()
        run("await people.ready; window.calls = 0; people.select = async () => calls++")
        self.sql("INSERT INTO posts VALUES(1000, 1, '', 7)")
        self.expect([*PUBLIC[-50:], 1000])
        self.assertEqual(run("await people.sync(); return [calls, people.size]"), [0, 0])
        self.sql("UPDATE users SET visibility = 'public'")
        self.expect_authors([7])

    def test_a_refused_batch_comes_again(self):
        self.open(user_token())
        self.load_authors()
        run("await people.ready; people.select = () => (delete people.select, Promise.reject(new Error('refused')))")
        self.sql("UPDATE posts SET author_id = 7")
        self.expect_authors([7])

    def test_authors_begin_with_an_empty_list(self):
        self.open()
        self.scroll_back()
        run("await show(2, 50)")
        self.load_authors()
        self.assertEqual(run("await people.ready; return people.size"), 0)
        self.sql("UPDATE posts SET author_id = 7")
        run("auth.token = args[0]; await show(2, 50)", user_token())
        self.expect_authors([7])

    def test_a_login_adds_the_private_rows(self):
        self.open()
        self.scroll_back()
        run("await show(2, 50)")
        self.assertEqual(self.keys(), ["boards/1"])
        run("auth.token = args[0]; await map.sync()", user_token())
        self.assertEqual(self.keys(), ["boards/1", "boards/2", "posts/2,201", "posts/2,202"])

    def test_a_logout_leaves_the_public_boards(self):
        self.open(user_token())
        self.scroll_back()
        self.load_authors()
        self.assertIn("boards/2", self.keys())
        after = run(example(PAGE, "logOut") + "\nawait visit.ready; return [map.status, visit.status, ...visit.keys()];")
        self.assertEqual(after, ["closed", "live", "boards/1"])
