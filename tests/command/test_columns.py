"""Rows on the live page of `kvwatch serve`, on a desktop and on a phone. PICTURES=DIRECTORY saves screenshots."""

import os
import signal

from browser import browser
from processes import CommandTest, eventually

PICTURES = os.environ.get("PICTURES")
TASK = {
    "project_id": 12, "title": "Order tiles for the kitchen", "status": "in progress", "assignee": "ann.miller@example.com",
    "priority": 2, "due_date": "2027-01-15", "created_at": "2026-12-01 09:30:00+00",
}

# The cells of the first task that are visible in whole, each with the name in it or above it.
READABLE = """
const row = [...document.querySelectorAll("#rows .row:not([hidden])")].find((row) => row.firstChild.textContent === "tasks/1");
const heads = [...document.querySelectorAll("#names .columns > *")];
const box = (element) => element.getBoundingClientRect();
const isWhole = (cell) => [cell, cell.lastChild].every((part) => part.scrollWidth <= part.clientWidth) &&
  box(cell).right <= box(row).right && box(cell).bottom <= box(row).bottom;
const nameOf = (cell) => cell.firstChild.textContent.trim() || heads.find((head) => Math.abs(box(head).left - box(cell).left) < 1)?.textContent;
return [...(row?.querySelectorAll(".columns > *") ?? [])].filter(isWhole).map((cell) => [nameOf(cell), cell.lastChild.textContent]);
"""

HEADER = """
const [age, status] = ["age", "status"].map((id) => document.getElementById(id));
return [/^age [\\d.]+ s$/.test(age.textContent), status.textContent, document.documentElement.scrollWidth <= innerWidth];
"""


class ColumnsTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.sql(f"CREATE TABLE tasks(id INTEGER PRIMARY KEY, {', '.join(TASK)})")
        self.sql("WITH n(n) AS (SELECT 1 UNION SELECT n + 1 FROM n LIMIT 50) INSERT INTO tasks SELECT n, ?, ?, ?, ?, ?, ?, ? FROM n", *TASK.values())
        self.set("theme", "dark")
        self.server = self.serve(self.file, "--table", "tasks", "--table", "settings")
        self.addCleanup(browser().execute_cdp_cmd, "Emulation.clearDeviceMetricsOverride", {})
        self.addCleanup(browser().get, "about:blank")

    def expect(self, name, width, script, expected):
        metrics = {"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": False}
        browser().execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
        eventually(lambda: browser().execute_script(script) == expected, lambda: (width, browser().execute_script(script)))
        if PICTURES:
            browser().save_screenshot(f"{PICTURES}/{name}-{width}.png")

    def test_eight_columns_are_readable_at_each_width(self):
        for prefix in ["", "tasks"]:
            browser().get(f"{self.server.url}/?{prefix}#{prefix}")
            for width in [1920, 1400, 390]:
                self.expect(prefix or "tables", width, READABLE, [[name, str(value)] for name, value in ({"id": 1} | TASK).items()])

    def test_the_age_shows_while_live_and_stale(self):
        relay = self.serve(self.server.url, "--table", "tasks", "--stale-after", "2s")
        browser().get(relay.url)
        for status in ["live", "unhealthy"]:
            for width in [1400, 390]:
                self.expect(status, width, HEADER, [True, status, True])
            self.server.process.send_signal(signal.SIGSTOP)
        relay.says(r"behind its store \(age .*, bound 2.0s\)")
