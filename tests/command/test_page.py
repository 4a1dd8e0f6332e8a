"""The page of kvwatch-server and `kvwatch serve` in headless Chromium: `make test-command`.

PICTURES=DIRECTORY saves screenshots. FRAMES=n measures the cost of a frame for n seconds.
"""

import contextlib
import os
import random
import threading
import time
import typing
import unittest

import httpx
from selenium.common.exceptions import TimeoutException
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.ui import WebDriverWait

import teams
from browser import browser
from link import Link
from processes import LIMIT, PROGRAMS
from server import Client, Server, encode

PICTURES = os.environ.get("PICTURES")
FRAMES = int(os.environ.get("FRAMES", 0))
KEYS = 10_000 if FRAMES else 1000

# Scrolls through the whole table, and returns each row as it is shown: its place and its cells.
READ_TABLE = """
const done = arguments[arguments.length - 1];
const table = document.getElementById("table");
const frame = () => new Promise((next) => requestAnimationFrame(() => setTimeout(next)));
(async () => {
  const rows = new Map();
  for (let top = 0; ; top += table.clientHeight * 0.9) {
    table.scrollTop = top;
    await frame();
    await frame();
    for (const row of document.querySelectorAll("#rows .row:not([hidden])")) {
      rows.set(+row.getAttribute("aria-rowindex"), [...row.children].map((cell) => cell.textContent));
    }
    if (top > table.scrollHeight) break;
  }
  table.scrollTop = 0;
  done([...rows].sort((a, b) => a[0] - b[0]));
})();
"""

# Names the panels whose first line is out of sight, and the page if it is wider than the screen.
FIND_CLIPPED = """
const isClipped = (id) => {
  const line = document.getElementById(id).firstElementChild;
  line.scrollIntoView({ block: "center" });
  const { left, bottom } = line.getBoundingClientRect();
  return !line.contains(document.elementFromPoint(left + 2, bottom - 2));
};
const clipped = ["watchers", "turns"].filter(isClipped);
scrollTo(0, 0);
return document.documentElement.scrollWidth > innerWidth ? [...clipped, "page"] : clipped;
"""

# Counts frames while the table scrolls: their number, and the longest time between two, in milliseconds.
COUNT_FRAMES = """
const [seconds, done] = arguments;
const table = document.getElementById("table");
const begin = performance.now();
let [frames, longest, last] = [0, 0, begin];
requestAnimationFrame(function next(now) {
  frames++;
  longest = Math.max(longest, now - last);
  last = now;
  table.scrollTop += 7;
  if (now - begin < seconds * 1000) requestAnimationFrame(next);
  else done([frames, longest]);
});
"""
# A frame has 16.7 ms, and the page may take half of it.
FRAME_BUDGET = 8


class Frames(typing.NamedTuple):
    """Frames a second, the longest time between two, and the time that the page computes for one, both in ms."""

    rate: float
    longest: float
    cpu: float

    def __str__(self):
        return f"{self.rate:.1f} frames a second, the longest {self.longest:.0f} ms, {self.cpu:.1f} ms of CPU each"


class Writer(threading.Thread):
    """Changes random keys until it is stopped: 100 in a transaction, and some are deleted."""

    def __init__(self, server, pause):
        super().__init__()
        self.client, self.pause = Client(server), pause
        self.stopped = threading.Event()
        self.written = 0

    def run(self):
        numbers = random.Random(7)
        while not self.stopped.wait(self.pause):
            keys = numbers.sample(range(KEYS), 101)
            self.client.put_all((key(number), b"%d" % numbers.getrandbits(40)) for number in keys[1:])
            self.client.delete(key(keys[0]))
            self.written += len(keys)

    def stop(self):
        self.stopped.set()
        self.join()


def key(number):
    return b"sensors/%05d" % number


class BrowserTest(unittest.TestCase):
    """Helpers for a test that has the page in `self.browser`."""

    def wait(self, condition):
        try:
            return WebDriverWait(self.browser, LIMIT, 0.05).until(lambda _: condition())
        except TimeoutException:
            page = self.browser.find_element(By.TAG_NAME, "body").text
            self.fail(f"never happened, and the page shows:\n{page[:2000]}\n{self.browser.get_log('browser')}")

    def text(self, name):
        return self.browser.find_element(By.ID, name).text

    def assert_quiet(self):
        """No script has failed, and the policy has blocked nothing."""
        faults = [entry for entry in self.browser.get_log("browser") if "ERR_" not in entry["message"]]
        self.assertEqual(faults, [])

    @contextlib.contextmanager
    def screen(self, width, height=800, scheme="light"):
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}
        self.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        features = {"features": [{"name": "prefers-color-scheme", "value": scheme}]}
        self.browser.execute_cdp_cmd("Emulation.setEmulatedMedia", features)
        self.browser.execute_async_script("requestAnimationFrame(() => requestAnimationFrame(arguments[0]))")
        try:
            yield
        finally:
            self.browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})
            self.browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": []})

    def picture(self, name, width=1280, height=800, scheme="light", at_top=False):
        if PICTURES:
            os.makedirs(PICTURES, exist_ok=True)
            with self.screen(width, height, scheme):
                self.browser.execute_script("scrollTo(0, arguments[0] ? 0 : document.body.scrollHeight)", at_top)
                self.browser.save_screenshot(os.path.join(PICTURES, f"{name}.png"))


class PageTest(BrowserTest):
    @classmethod
    def setUpClass(cls):
        cls.server = Server(PROGRAMS / "kvwatch-server")
        cls.addClassCleanup(lambda: cls.server.stop())
        cls.client = Client(cls.server)
        cls.link = Link(cls.server.page)
        cls.addClassCleanup(cls.link.stop)
        cls.browser = browser()
        cls.addClassCleanup(cls.browser.get, "about:blank")

    def setUp(self):
        self.client.call("deleterange", {"key": "AA==", "range_end": "AA=="})

    def open(self, prefix=""):
        # A new address alone would not load the page again.
        self.browser.get("about:blank")
        self.browser.get_log("browser")
        self.browser.get(f"http://{self.link.address}/#{prefix}")

    def fill(self):
        for first in range(0, KEYS, 100):
            self.client.put_all((key(number), b"%d" % number) for number in range(first, first + 100))

    def count_frames(self, seconds=FRAMES):
        """Counts frames while the table scrolls. The time of the page's thread counts no other program."""
        self.browser.execute_cdp_cmd("Performance.enable", {"timeDomain": "threadTicks"})

        def thread_time():
            metrics = self.browser.execute_cdp_cmd("Performance.getMetrics", {})["metrics"]
            return next(metric["value"] for metric in metrics if metric["name"] == "TaskDuration")

        before = thread_time()
        frames, longest = self.browser.execute_async_script(COUNT_FRAMES, seconds)
        cpu = (thread_time() - before) * 1000 / frames
        self.browser.execute_cdp_cmd("Performance.disable", {})
        return Frames(frames / seconds, longest, cpu)

    def read_table(self):
        # So high that few steps are enough.
        size = {"width": 1280, "height": 8000, "deviceScaleFactor": 1, "mobile": False}
        self.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        rows = self.browser.execute_async_script(READ_TABLE)
        self.browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})
        return rows

    def wait_for_content(self):
        """Waits until the page shows the revision of the store's last change, and compares each row."""
        expected = [[key.decode(), value.decode(), str(revision)] for key, value, revision in self.client.read_all()]
        count = f"{len(expected):,} keys"
        newest = max(expected, key=lambda row: int(row[2]))
        place = expected.index(newest)
        shows = """
            const table = document.getElementById("table");
            const row = document.querySelector("#rows .row:not([hidden])");
            table.scrollTop = arguments[0] * row.offsetHeight;
            return [...document.querySelectorAll("#rows .row:not([hidden])")]
                .some((row) => row.children[2].textContent === arguments[1]);
        """
        self.wait(lambda: self.text("count") == count)
        self.wait(lambda: self.browser.execute_script(shows, place, newest[2]))
        shown = self.read_table()
        self.assertEqual([place for place, _ in shown], list(range(2, len(expected) + 2)))
        self.assertEqual([cells[:3] for _, cells in shown], expected)

    def start_writer(self):
        self.fill()
        self.open()
        self.wait(lambda: self.text("count") == f"{KEYS:,} keys")
        writer = Writer(self.server, 0.05)
        writer.start()
        self.addCleanup(writer.stop)
        self.wait(lambda: writer.written > 500)
        return writer

    @unittest.skipUnless(FRAMES, "it measures time: make soak-command")
    def test_many_changing_keys_stay_smooth(self):
        writer = self.start_writer()
        before, begin = writer.written, time.monotonic()
        busy = self.count_frames()
        changes = (writer.written - before) / (time.monotonic() - begin)
        print(f"\n{KEYS:,} keys, {changes:,.0f} changes per second: {busy}")
        self.assertLess(busy.cpu, FRAME_BUDGET)
        self.picture("dark", scheme="dark")

    def test_a_cut_loses_nothing(self):
        writer = self.start_writer()
        states = self.link.states
        self.link.cut()
        self.wait(lambda: self.text("status") == "reconnecting")
        missed = writer.written
        self.wait(lambda: writer.written > missed + 500)
        self.link.mend()
        self.wait(lambda: self.text("status") == "live")
        writer.stop()
        self.wait_for_content()
        self.assertEqual(self.link.states, states, "it resumed")
        self.assert_quiet()

    def test_hidden_tabs_leave_connections_to_the_others(self):
        first = self.browser.current_window_handle
        self.open()
        self.wait(lambda: self.text("count") == "0 keys")
        self.browser.switch_to.new_window("tab")
        self.open()
        self.wait(lambda: self.text("watches") == "1")
        self.client.put_all([(b"a", b"1")])
        self.browser.close()
        self.browser.switch_to.window(first)
        self.wait(lambda: self.text("count") == "1 key")

    def test_watches_are_named_and_visible_at_each_width(self):
        self.fill()
        self.open()
        self.wait(lambda: "a page" in self.text("watchers"))
        client = self.enterContext(self.client.watch(b"sensors/", b"sensors0"))
        for panel in ["watchers", "turns"]:
            self.wait(lambda: f"sensors/*\n{client}" in self.text(panel))
        for width in [1280, 800, 375]:
            with self.subTest(width), self.screen(width):
                self.assertEqual(self.browser.execute_script(FIND_CLIPPED), [])
            self.picture(f"width-{width}", width, 800)

    def test_long_values_are_cut_between_characters(self):
        values = [start + character * 200 for start in ["", "a", "ab", "abc"] for character in "\u00e4\u4e16\U0001f511"]
        values.append("\u4e16" * 54)
        self.client.put_all((key(nth), value.encode()) for nth, value in enumerate(values))
        self.open()
        self.wait(lambda: self.text("count") == f"{len(values)} keys")
        for value, (_, cells) in zip(values, self.read_table(), strict=True):
            self.assertTrue(len(cells[1]) >= 40 and value.startswith(cells[1]), cells[1])

    def test_the_details_have_the_whole_value(self):
        self.client.put_all([(b"a\xff\n+", b"x" * 2003), (b"a\xff\n+b", b"other")])
        self.open()
        self.wait(lambda: self.text("count") == "2 keys")
        self.browser.find_element(By.ID, "table").send_keys(Keys.ARROW_DOWN)
        self.wait(lambda: self.text("detail-value") == "x" * 2003)
        self.assert_quiet()

    def test_the_details_cut_a_huge_value(self):
        self.client.put_all([(b"a", b"x" * 300_000)])
        self.open()
        self.wait(lambda: self.text("count") == "1 key")
        self.browser.find_element(By.ID, "table").send_keys(Keys.ARROW_DOWN)
        self.wait(lambda: len(self.text("detail-value")) > 512)
        self.assertEqual(len(self.text("detail-value")), 64_000)
        self.assertEqual(self.text("detail-length"), "300,000 bytes; values are cut after 64 kB")

    def test_an_alarm_is_shown_until_it_is_disarmed(self):
        self.open()
        self.wait(lambda: self.text("status") == "live")
        with self.client.alarm("NOSPACE"):
            self.wait(lambda: self.text("status") == "unhealthy" and "NOSPACE" in self.text("problem"))
            self.picture("alarm")
        self.wait(lambda: self.text("status") == "live" and self.text("problem") == "")

    def test_a_restart_of_the_server_leads_to_a_fresh_state(self):
        self.client.put_all([(b"a", b"1"), (b"b", b"2")])
        self.open()
        self.wait_for_content()
        states = self.link.states
        self.server.kill()
        self.wait(lambda: self.text("status") == "reconnecting")
        self.server.start()
        type(self).client = Client(self.server)
        self.client.delete(b"a")
        self.client.put_all([(b"b", b"3"), (b"c", b"4")])
        self.wait_for_content()
        self.assertGreater(self.link.states, states)

    def test_keys_and_values_are_never_markup(self):
        markup = b"<img src=x onerror=document.title='run'>"
        self.client.put_all([(markup, b"<script>document.title='run'</script>"), (b"\x00\xff", b"\x80\x01 text"),
                             ("schl\u00fcssel".encode(), "\u202eabc\n\u00fc \U0001f511".encode())])
        self.open()
        self.wait(lambda: self.text("count") == "3 keys")
        rows = [cells[:2] for _, cells in self.read_table()]
        self.assertEqual(rows, [["\\x00\\xff", "\\x80\\x01 text"],
                                [markup.decode(), "<script>document.title='run'</script>"],
                                ["schl\u00fcssel", "\\u{202e}abc\\n\u00fc \U0001f511"]])
        self.assertEqual(self.browser.title, "kvwatch")
        self.assertEqual(self.browser.find_elements(By.CSS_SELECTOR, "#rows img, #rows script"), [])
        self.picture("bytes")
        self.assert_quiet()

    def test_a_prefix_and_the_keyboard_choose_keys(self):
        self.client.put_all([(b"app/a", b"1"), (b"app/b", b"2"), (b"other", b"3")])
        self.open()
        self.wait(lambda: self.text("count") == "3 keys")
        self.browser.find_element(By.ID, "prefix").send_keys("app/")
        self.wait(lambda: self.text("count") == "2 keys")
        self.browser.find_element(By.ID, "table").send_keys(Keys.ARROW_DOWN, Keys.ARROW_DOWN)
        self.wait(lambda: self.text("detail-key") == "app/b")
        self.client.put_all([(b"app/b", b"new"), (b"other", b"4")])
        self.wait(lambda: self.text("detail-value") == "new")
        self.picture("chosen")
        self.client.delete(b"app/b")
        self.wait(lambda: self.text("count") == "1 key")
        self.browser.refresh()
        self.wait(lambda: self.text("count") == "1 key")
        self.assert_quiet()


class PermissionTest(unittest.TestCase):
    def test_a_whole_value_needs_its_permission(self):
        server = Server(PROGRAMS / "kvwatch-server")
        self.addCleanup(server.stop)
        client = Client(server)
        client.put_all([(b"a", b"x" * 2003), (b"b", b"secret")])
        for name in ["root", "anna"]:
            client.call("user/add", {"name": name, "password": "password"}, "auth")
            client.call("role/add", {"name": name}, "auth")
            client.call("user/grant", {"user": name, "role": name}, "auth")
        client.call("role/grant", {"name": "anna", "perm": {"key": encode(b"a"), "range_end": encode(b"b")}}, "auth")
        client.call("enable", {}, "auth")

        def get(query, login=("anna", "password")):
            return httpx.get(f"http://{server.page}/events?{query}", auth=login, timeout=LIMIT)

        self.assertIn("x" * 2003, get("key=a").text)
        self.assertEqual(get("key=a", None).status_code, 401)
        self.assertRegex(get("prefix=a&key=b").text, "^event: refused")


class RulesTest(BrowserTest, teams.SqliteTeams):
    """The operator's page of a server whose rules need groups."""

    RULES = """
        set mine=members
        grant mine.user_id=token.sub
        key projects=
        set seen=projects
        grant seen if tag=open
        grant seen.id=mine.project_id
        grant projects.id=seen.id
        grant tasks.project_id=seen.id
        grant notes.org=token.org
    """

    def setUp(self):
        super().setUp()
        self.commit(
            "INSERT INTO members(user_id, project_id) VALUES(7, 2)",
            "INSERT INTO projects VALUES(1, 'open'), (2, 'closed')",
            "INSERT INTO tasks VALUES(1, 1, 'milk'), (2, 2, 'tea'), (3, 2, 'oats')",
        )
        (self.directory / "rules").write_text(self.RULES)
        self.serve_with(f"--rules={self.directory / 'rules'} --jwt-audience kvwatch")
        self.browser = browser()
        self.addCleanup(self.browser.get, "about:blank")
        self.browser.get_log("browser")
        # The browser remembers the login.
        self.browser.get(self.server.url.replace("//", "//any:operator@"))
        self.browser.get(self.server.url)
        self.wait(lambda: "a page" in self.text("watchers"))

    def test_watches_show_no_internal_labels(self):
        member, stranger = teams.token(sub=7, org="acme"), teams.token(sub=8)
        streams = [
            self.stream(member),
            self.stream(member, prefix="tasks/2,"),
            self.stream(stranger),
            self.stream(stranger, prefix="notes/"),
        ]
        clients = ["%s:%d" % stream.connection.sock.getsockname() for stream in streams]
        for panel in ["watchers", "turns"]:
            content = f"return document.getElementById('{panel}').textContent"
            self.wait(lambda: all(client in self.browser.execute_script(content) for client in clients))
            self.picture("rules-wide")
            self.assertNotIn("%", self.browser.execute_script(content))
            self.assertIn("tasks/2,*", self.browser.execute_script(content))

    def test_a_link_chooses_each_table(self):
        links = self.browser.find_elements(By.CSS_SELECTOR, "#tables a")
        self.assertEqual([link.text for link in links], ["all tables", "notes", "projects", "tasks"])
        for link, count in zip(reversed(links), [3, 2, 0, 5], strict=True):
            link.click()
            self.wait(lambda: self.text("count") == f"{count} keys")
            self.assertEqual(self.browser.find_elements(By.CSS_SELECTOR, "#tables [aria-current=true]"), [link])
        with self.screen(375):
            self.assertLessEqual(self.browser.execute_script("return document.documentElement.scrollWidth"), 375)
        self.picture("rules-narrow", 375, at_top=True)
