"""The tables, typed values, digests and `sync()` of the JavaScript module, in Chromium against a real server."""

import teams
from browser import browser, run
from manual.pages import ROOT
from processes import free_port
from provider import Provider, jwks, key

MODULE = ROOT / "http/js/kvwatch.js"
OPEN = """
const { LiveMap, parseRow } = await import(URL.createObjectURL(new Blob([args[0]], { type: "text/javascript" })));
const { fetch } = window;
window.received = "";
window.fetch = async (...request) => {
  const response = await fetch(...request);
  const transform = (chunk, out) => ((received += new TextDecoder().decode(chunk)), out.enqueue(chunk));
  return new Response(response.body.pipeThrough(new TransformStream({ transform })), response);
};
window.hide = (value) => Object.defineProperty(document, "hidden", { value, configurable: true }).dispatchEvent(new Event("visibilitychange"));
window.sync = () => map.sync({ timeout: Infinity });
window.map = new LiveMap(args[1], { parse: parseRow, ...args[2] });
await map.ready;
"""


class Maps:
    """The tests for both databases."""

    def open_map(self, *flags, **options):
        self.line, self.port = [*flags, "--allow-origin", "*"], free_port()
        self.server = self.serve(*self.line, port=self.port)
        self.addCleanup(browser().get_log, "browser")
        self.addCleanup(browser().get, "about:blank")
        browser().get(self.enterContext(Provider(jwks(key()))).url)
        run(OPEN, MODULE.read_text(), self.server.url, options)

    def restart(self, *statements):
        """Returns the number of rows that the new server has sent."""
        self.server.kill()
        self.commit(*statements)
        run("received = ''; window.changed = new Promise((resolve) => map.addEventListener('change', resolve))")
        self.server = self.serve(*self.line, port=self.port)
        return run("await changed; return received").count('{"key')

    def test_sync_has_each_write_and_stays_live(self):
        self.open_map(self.source, "--table", "tasks")
        run("window.statuses = []; map.addEventListener('status', () => statuses.push(map.status))")
        for count in range(1, 11):
            self.commit(f"INSERT INTO tasks VALUES({count}, 1, 'new')")
            self.assertEqual(run("await sync(); return map.table('tasks').getSnapshot().rows.length"), count)
        self.assertEqual(run("await sync(); return statuses"), [])

    def test_sync_follows_a_changed_grant(self):
        rows = ", ".join(f"({nth}, 1, 'ours')" for nth in range(1, 1001))
        self.commit(f"INSERT INTO tasks VALUES {rows}, (0, 2, 'theirs')", "INSERT INTO members(id, user_id, project_id) VALUES(1, 7, 1)")
        self.open_map(*self.flags(teams.RULES), token=teams.token(sub="7"))
        for is_hidden in [False, True]:
            run("hide(args[0]); received = ''; window.kept = map.table('tasks').get(5)", is_hidden)
            self.commit("INSERT INTO members(id, user_id, project_id) VALUES(2, 7, 2)")
            self.assertEqual(run("await sync(); return map.table('tasks').get(0).tag"), "theirs")
            self.commit("DELETE FROM members WHERE id = 2")
            self.assertEqual(run("await sync(); const { rows, get } = map.table('tasks'); return [rows.length, get(5) === kept]"), [1000, True])
            self.assertLess(run("return received").count('{"key'), 500)


class SqliteTest(Maps, teams.SqliteTeams):
    def test_digests_match_for_any_keys(self):
        # UTF-16 sorts the emoji before U+FF5E, and UTF-8 after it.
        names = [b"%d" % nth + end for nth in range(200) for end in [b"a", "\uff5e".encode(), "\U0001f511".encode(), b"\x80", b"\xff"]]
        self.commit(*[f"INSERT INTO settings VALUES(CAST(x'{name.hex()}' AS TEXT), '{'é' * (nth % 9)}')" for nth, name in enumerate(names)])
        self.open_map(self.source, "--table", "settings")
        before = run("return JSON.stringify([...map])")
        self.assertEqual(self.restart(), 0)
        self.assertEqual(run("return JSON.stringify([...map])"), before)
        self.assertLess(self.restart("DELETE FROM settings WHERE name = '5a'", "UPDATE settings SET value = 1 WHERE name = '9a'"), 300)
        self.assertEqual(run("const { get } = map.table('settings'); return [map.size, get('5a'), get('9a').value]"), [999, None, 1])

    def test_select_gets_the_new_user_after_a_failure(self):
        self.commit("INSERT INTO tasks VALUES(1, 1, 'ours'), (2, 2, 'theirs')", "INSERT INTO members(id, user_id, project_id) VALUES(1, 7, 1), (2, 8, 2)")
        self.open_map(*self.flags(teams.RULES), token=teams.token(sub="7"))
        seen = run("""
            const [url, first, second] = args;
            const results = [() => first, () => Promise.reject(new Error("down"))];
            const other = new map.constructor(url, { typed: true, token: () => (results.shift() ?? (() => second))() });
            const look = () => [other.status, other.error?.message, ...other.table("tasks").rows.map((row) => row.tag)];
            await other.ready;
            await other.select("tasks");
            const before = look();
            if (other.error) await new Promise((resolve) => other.subscribe(() => other.error || resolve()));
            return [before, look()];
        """, self.server.url, teams.token(sub="7"), teams.token(sub="8"))
        self.assertEqual(seen, [["live", "down", "ours"], ["live", None, "theirs"]])

    def test_finds_each_row_by_its_primary_key(self):
        texts = ["", "7", "07", "-0", "'7'", "'", "a,b/%2C", "NULL", "x'00'", "1.5", "1.50", "1e16", "1e5", "inf", "NaN", "é\n", "9" * 20]
        keys = [*texts, 7, -7, 2**63 - 1, 1.5, 2.0, 1e16, 1e300, 1.5e-7, 0.0001, float("-inf"), b"", b"\0\xff"]
        self.commit("CREATE TABLE odd(id PRIMARY KEY, owner integer)", "INSERT INTO odd VALUES(CAST(x'e9' AS TEXT), 7)")
        self.database.executemany("INSERT INTO odd VALUES(?, 7)", [[value] for value in keys])
        self.open_map(self.source, "--table", "odd", "--key", "odd=owner")
        missed = run("return [...map].filter(([, row]) => map.table('odd').get(row.id) !== row).map(([key]) => key)")
        self.assertEqual((missed, run("return map.size")), ([], len(keys) + 1))


class PostgresTest(Maps, teams.PostgresTeams):
    def test_json_and_arrays_become_values(self):
        columns = [
            ("jsonb", """'{"blob": [1, null]}'""", {"blob": [1, None]}),
            ("jsonb", "'[1234567890123456789, 1.5, 7]'", ["bigint 1234567890123456789", 1.5, 7]),
            ("text", "'{a}'", "{a}"),
            ("text[]", r"""ARRAY['a', 'b c', NULL, 'NULL', '', '"\{,}']""", ["a", "b c", None, "NULL", "", r'"\{,}']),
            ("varchar(9)[]", "'{}'", []),
            ("integer[]", "'[0:1][1:1]={{1},{-2}}'", [[1], [-2]]),
            ("bigint[]", "'{9007199254740993}'", ["bigint 9007199254740993"]),
            ("float8[]", "'{1.5,-Infinity}'", [1.5, "number -Infinity"]),
            ("numeric[]", "'{9.90}'", ["9.90"]),
            ("boolean[]", "'{t,f}'", [True, False]),
            ("bytea[]", r"ARRAY['\x00ff'::bytea]", [{"0": 0, "1": 255}]),
            ("json[]", """ARRAY['{"a": "b"}'::json]""", [{"a": "b"}]),
            ("box[]", "'{(1,1),(0,0);(2,2),(0,0)}'", ["(1,1),(0,0)", "(2,2),(0,0)"]),
        ]
        kinds, literals, values = zip(*columns)
        self.commit(
            f"CREATE TABLE typed(id integer PRIMARY KEY, {', '.join(f'c{nth} {kind}' for nth, kind in enumerate(kinds))})",
            f"INSERT INTO typed VALUES(1, {', '.join(literals)})",
        )
        self.open_map(self.source, "--table", "typed", typed=True)
        shown = run("""
            const spell = (_, value) => (typeof value === "bigint" || value === -Infinity ? `${typeof value} ${value}` : value);
            return JSON.parse(JSON.stringify(Object.values(map.get("typed/1")), spell));
        """)
        self.assertEqual(shown, [1, *values])
