"""The time that a large map takes from a page in Chromium: a first load, a change of a small table, and a resume.

    PYTHONPATH=benches python benches/http/page.py target/release/kvwatch OLD_MODULE.js http/js/kvwatch.js

Seven subscribers each read one table, as the manual's hook does. Nothing is rendered. Needs the packages of
tests/command/requirements.txt, Chromium and its driver.

Further tables come from lists.py, and need Linux. `--only windows` or `--only grant` prints one part.
"""

import argparse
import contextlib
import importlib
import pathlib
import socket
import sqlite3
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

import lists

UI_TESTS = pathlib.Path(__file__).parents[2] / "tests/command"
TABLES = ["tasks", "labels", "members", "projects", "states", "teams", "users"]
CHANGES = 15
PARTS = ["map", "grant", "windows"]
OPEN = """
const [source, tables] = args;
const { LiveMap, parseRow } = await import(URL.createObjectURL(new Blob([source], { type: "text/javascript" })));
const tasks = [];
new PerformanceObserver((list) => tasks.push(...list.getEntries())).observe({ type: "longtask" });
let arrived, finish;
const parse = (value) => ((arrived ??= performance.now()), parseRow(value));
const map = new LiveMap("/", { parse });
for (const name of tables) {
  const store = map.table?.(name) ?? map;
  let last;
  store.subscribe(() => {
    const { rows, entries, status } = store.getSnapshot();
    if ((rows ?? entries) !== last) {
      last = rows ?? entries;
      window.shown = rows ?? entries.filter(([key]) => `${key}`.startsWith(`${name}/`)).map(([, row]) => row);
    }
    if (status === "live" && name === tables.at(-1)) finish(performance.now() - arrived);
  });
}
window.arm = () => {
  tasks.length = 0;
  arrived = undefined;
  window.elapsed = new Promise((resolve) => (finish = resolve));
};
window.longestTask = async () => {
  await elapsed;
  // The observer gets its entries later.
  await new Promise((resolve) => setTimeout(resolve, 300));
  return Math.max(0, ...tasks.map((task) => task.duration));
};
arm();
"""


def fill(database: sqlite3.Connection, rows: int) -> None:
    database.execute("PRAGMA journal_mode = WAL")
    with database:
        for table in TABLES:
            database.execute(f"CREATE TABLE {table}(id INTEGER PRIMARY KEY, version INTEGER, title TEXT, body TEXT)")
            values = [(nth, f"Title {nth}", "Some words. " * 10) for nth in range(rows if table == "tasks" else 20)]
            database.executemany(f"INSERT INTO {table} VALUES(?, 0, ?, ?)", values)


@contextlib.contextmanager
def serve(program: str, file: str, port: int) -> Iterator[None]:
    line = [program, "serve", file, "--listen", str(port), *[f"--table={table}" for table in TABLES]]
    with subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as server:
        try:
            assert server.stdout and server.stdout.readline(), "the server did not start"
            yield
        finally:
            server.kill()


def measure(browser: Any, program: str, module: pathlib.Path, rows: int) -> str:
    def run(code: str, *arguments: object) -> Any:
        return browser.execute_script(f"return (async (...args) => {{ {code} }})(...arguments)", *arguments)

    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with tempfile.TemporaryDirectory() as directory, contextlib.closing(sqlite3.connect(file := f"{directory}/db")) as database:
        fill(database, rows)
        subprocess.run([program, "install", file, *[f"--table={table}" for table in TABLES]], check=True, capture_output=True)
        changes = []
        with serve(program, file, port):
            browser.get(f"http://127.0.0.1:{port}/livez")
            run(OPEN, module.read_text(), TABLES)
            load = run("return longestTask()")
            for _ in range(CHANGES):
                run("arm()")
                with database:
                    database.execute("UPDATE users SET version = version + 1 WHERE id = 1")
                changes.append(run("return elapsed"))
            heap = browser.execute_cdp_cmd("HeapProfiler.collectGarbage", {}) | browser.execute_cdp_cmd("Runtime.getHeapUsage", {})
        # Another database makes the bookmark useless. One of its rows differs.
        with contextlib.closing(sqlite3.connect(f"{file}2")) as other:
            fill(other, rows)
        run("arm()")
        with serve(program, f"{file}2", port):
            resume = run("return longestTask()")
            browser.get("about:blank")
    return f"| {module} | {statistics.median(changes):.1f} ms | {load:.0f} ms | {resume:.0f} ms | {heap['usedSize'] / 1e6:.0f} MB |"


def main() -> None:
    parser = argparse.ArgumentParser(description="Measures the JavaScript module in Chromium.")
    parser.add_argument("kvwatch")
    parser.add_argument("modules", nargs="+", type=pathlib.Path)
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--only", action="append", choices=PARTS, help="run only this part; may be repeated")
    options = parser.parse_args()
    sys.path.append(str(UI_TESTS))
    browser = importlib.import_module("browser").browser()
    parts = options.only or PARTS
    if "map" in parts:
        print("Chromium reports no task below 50 ms.\n")
        print("| module | small change, median | first load, longest task | resume, longest task | heap |")
        print("| --- | --- | --- | --- | --- |")
        for module in options.modules:
            print(measure(browser, options.kvwatch, module, options.rows), flush=True)
    if "grant" in parts:
        lists.report_grant(browser, options.kvwatch, options.modules)
    if "windows" in parts:
        lists.report_bytes(browser, options.kvwatch, options.modules)
        lists.report_server(options.kvwatch)


if __name__ == "__main__":
    main()
