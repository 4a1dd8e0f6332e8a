"""Real clients of `kvwatch serve`, directly and behind nginx. KILLS=n sets how often the server is killed."""

import base64
import json
import os
import random
import threading

import httpx
from httpx_sse import connect_sse

from browser import browser
from processes import LIMIT, CommandTest, eventually, free_port

KILLS = int(os.environ.get("KILLS", 3))
MARKUP = "<img src=x onerror=document.title='run'><script>document.title='run'</script>"
TEXT = "a\r\n\nevent: end\ndata: \u2028\0世🔑"
# By key: the value in the table. The last key is not UTF-8.
ODD = {b"large": 2**53 + 1, b"small": -(2**63), b"blob": b"\0\xff", TEXT.encode(): TEXT, MARKUP.encode(): MARKUP, b"\xff\x80": 1}

# Both clients of the browser follow the table. Keys and values become what JSON can return without loss.
FOLLOW = """
const done = arguments[0];
const hex = (key) => Array.from(typeof key === "string" ? new TextEncoder().encode(key) : key,
                                (byte) => byte.toString(16).padStart(2, "0")).join("");
const portable = (value) => typeof value === "string" ? ["str", value]
  : value instanceof Uint8Array ? ["bytes", hex(value)] : ["int", `${value}`];
import("./v1/kvwatch.js").then(async ({ LiveMap, parseRow }) => {
  const map = new LiveMap(".", { prefix: "settings/", parse: parseRow });
  window.states = 0;
  map.addEventListener("change", ({ detail }) => (window.states += detail.type === "state"));
  window.live = () => map.status === "live";
  window.content = () => Object.fromEntries([...map].map(([key, row]) => [hex(key), portable(row.value)]));
  await map.ready;
  window.events = [];
  const source = new EventSource("v1/watch?prefix=settings/&state=true");
  for (const name of ["state", "ready", "changes"]) {
    source.addEventListener(name, ({ data }) => events.push([name, data]));
  }
  source.addEventListener("ready", () => done());
});
"""


def rows_of(events):
    """Applies the events of one stream, which starts with a state, and returns the values by key."""
    rows = {}
    for _, data in events:
        data = json.loads(data)
        for change in data.get("entries", data.get("changes", [])):
            key = change["key"].encode() if "key" in change else base64.b64decode(change["key64"])
            value = json.loads(change["value"])["value"]
            rows[key.removeprefix(b"settings/")] = base64.b64decode(value["blob"]) if isinstance(value, dict) else value
    return rows


def read_curl(curl):
    while True:
        field, _, text = curl.line().removesuffix("\n").partition(": ")
        if field == "event":
            name = text
        elif field == "data":
            yield name, text


class DirectTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.kvwatch("install", self.file, "--table", "settings")
        self.port = free_port()
        self.restart()
        self.url = self.front(self.server.url)
        self.addCleanup(browser().get, "about:blank")

    def front(self, url):
        return url

    def restart(self):
        self.server = self.serve(self.file, "--table", "settings", port=self.port)

    def follow(self):
        browser().get(self.url)
        browser().execute_async_script(FOLLOW)

    def wait_for_table(self):
        """Waits until the live map equals the table, and the page has as many keys."""
        def portable(value):
            return [type(value).__name__, value.hex() if isinstance(value, bytes) else str(value)]

        rows = self.sql("SELECT CAST(name AS BLOB), value FROM settings")
        table = {(b"settings/" + name).hex(): portable(value) for name, value in rows}
        read = lambda: browser().execute_script("return [content(), live(), document.getElementById('count').textContent]")
        eventually(lambda: read() == [table, True, f"{len(table)} keys"], lambda: (read(), table))

    def write_odd(self, prefix):
        rows = {prefix + name: value for name, value in ODD.items()}
        for name, value in rows.items():
            self.sql("INSERT INTO settings VALUES(CAST(? AS TEXT), ?)", name, value)
        return rows

    def test_odd_data_arrives_unchanged_in_each_client(self):
        expected = self.write_odd(b"in the state ")
        url = f"{self.url}/v1/watch?prefix=settings/&state=true"
        client = self.enterContext(httpx.Client(timeout=LIMIT))
        python = ((it.event, it.data) for it in self.enterContext(connect_sse(client, "GET", url)).iter_sse())
        streams = {"httpx-sse": (python, []), "curl": (read_curl(self.start("curl", "-sN", url)), [])}
        for stream, events in streams.values():
            while not events or events[-1][0] != "ready":
                events.append(next(stream))
        self.follow()
        expected |= self.write_odd(b"as a change ")
        for name, (stream, events) in streams.items():
            while len(rows_of(events)) < len(expected):
                events.append(next(stream))
            self.assertEqual(rows_of(events), expected, name)
        received = lambda: rows_of(browser().execute_script("return events"))
        eventually(lambda: received() == expected, received)
        self.wait_for_table()
        shown = lambda: browser().execute_script("return document.body.textContent")
        eventually(lambda: f"settings/as a change {MARKUP}" in shown() and "127.0.0.1:" in shown(), shown)
        self.assertEqual(browser().title, "my app.db · kvwatch")

    def test_the_map_equals_the_table_after_kills_and_a_restore(self):
        self.write_odd(b"odd ")
        self.follow()
        stopped, backup = threading.Event(), self.directory / "backup"

        def write():
            numbers = random.Random(7)
            while not stopped.wait(0.01):
                self.set(f"key {numbers.randrange(200)}", numbers.getrandbits(63))
                self.sql("DELETE FROM settings WHERE name = ?", f"key {numbers.randrange(200)}")

        writer = threading.Thread(target=write)
        writer.start()
        self.addCleanup(writer.join)
        self.addCleanup(stopped.set)
        self.copy(self.file, backup)
        for kill in range(KILLS):
            self.server.kill()
            self.set(f"while down {kill}", kill)
            self.restart()
            key = f"settings/while down {kill}".encode().hex()
            eventually(lambda: browser().execute_script("return arguments[0] in content()", key))
        stopped.set()
        writer.join()
        self.wait_for_table()
        print(f"{KILLS} kills, {browser().execute_script('return states')} states", end=" ", flush=True)
        self.copy(backup, self.file)
        self.set("after the restore", 1)
        self.wait_for_table()


class NginxTest(DirectTest):
    def front(self, url):
        return self.nginx(url)
