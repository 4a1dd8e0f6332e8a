"""What the live page of `kvwatch serve` says about rows and outages. PICTURES=DIRECTORY saves screenshots."""

import signal
from urllib.parse import unquote

import httpx
import test_page
from browser import browser, center, clicking, run
from link import Link
from processes import LIMIT, CommandTest
from selenium.webdriver.common.by import By

KEYS = "#rows .row:not([hidden]) > :first-child"
CELLS = "#rows .row:not([hidden]) .columns > *"


class RowsTest(test_page.BrowserTest, CommandTest):
    def setUp(self):
        super().setUp()
        self.sql("CREATE TABLE items(id INTEGER PRIMARY KEY, name, body, qty)")
        self.sql("INSERT INTO items VALUES(1, 'bolt', 'steel', 40)")
        self.set("theme", "dark")
        self.browser = browser()
        self.addCleanup(self.browser.get, "about:blank")

    def open(self, *flags, prefix=""):
        self.server = self.serve(self.file, "--table", "items", "--table", "settings", *flags)
        self.link = Link(self.server.url.removeprefix("http://"))
        self.addCleanup(self.link.stop)
        self.browser.get(f"http://{self.link.address}/#{prefix}")
        self.wait(lambda: self.text("status") == "live" and self.texts(KEYS))

    def texts(self, selector):
        """The texts of these elements, from the top of the page down."""
        script = """
            const top = (element) => Math.round(element.getBoundingClientRect().top);
            return [...document.querySelectorAll(arguments[0])].sort((a, b) => top(a) - top(b)).map((element) => element.textContent);
        """
        return self.browser.execute_script(script, selector)

    def click(self, text):
        self.wait(lambda: self.browser.find_elements(By.XPATH, f"//*[@id='tables' or @id='rows']//*[text()='{text}']"))[0].click()

    def pictures(self, name):
        for width in [1280, 390]:
            self.picture(f"{name}-{width}", width, at_top=True)

    def test_a_stopped_server_is_not_live(self):
        self.open()
        self.server.process.send_signal(signal.SIGSTOP)
        self.wait(lambda: self.text("status") == "not live")
        self.assertEqual(self.text("age"), "")
        self.pictures("stopped")
        self.set("font", "serif")
        self.server.process.send_signal(signal.SIGCONT)
        self.wait(lambda: self.text("status") == "live" and "settings/font" in self.texts(KEYS))

    def test_a_silent_connection_is_replaced(self):
        self.open()
        requests = len(self.link.requests)
        self.link.flowing.clear()
        self.set("font", "serif")
        self.wait(lambda: any(b"GET /events" in request for request in self.link.requests[requests:]))
        self.assertEqual(self.text("status"), "not live")
        self.link.flowing.set()
        self.wait(lambda: self.text("status") == "live" and "settings/font" in self.texts(KEYS))

    def age(self):
        return float(self.text("age").removeprefix("age ").removesuffix(" s") or 0)

    def test_late_reports_are_not_live(self):
        self.open()
        # In one step, the link would look silent.
        self.link.delay = 3.5
        self.wait(lambda: self.age() > 1.5)
        self.link.delay = 7
        self.wait(lambda: self.age() > 5 and self.text("status") == "not live")
        self.link.delay = 0
        self.wait(lambda: self.text("status") == "live")

    def test_the_page_recovers_from_a_suspend(self):
        self.open()
        # Only the browser's clock has counted the hour.
        run("const now = performance.now.bind(performance); performance.now = () => now() + 3_600_000;")
        self.wait(lambda: self.text("status") == "not live")
        self.wait(lambda: self.text("status") == "live")

    def test_a_refused_login_is_explained(self):
        for token in ["old", "new"]:
            (self.directory / token).write_text(token)
        old, new = (self.serve(self.file, "--table", "items", "--token-file", self.directory / token) for token in ["old", "new"])
        link = Link(old.url.removeprefix("http://"))
        self.addCleanup(link.stop)
        self.browser.get(f"http://any:old@{link.address}/")
        self.wait(lambda: self.text("status") == "live")
        link.cut()
        link.target = ("127.0.0.1", httpx.URL(new.url).port)
        link.mend()
        self.wait(lambda: self.text("status") == "refused")
        self.assertEqual(self.text("problem"), "the login was refused: load the page again")
        self.browser.get("about:blank")
        self.browser.get(f"http://any:new@{link.address}/")
        self.wait(lambda: self.text("status") == "live")

    def test_another_table_closes_the_details(self):
        self.open()
        self.click("items/1")
        self.wait(lambda: self.text("detail-key") == "items/1")
        self.click("settings")
        self.wait(lambda: self.texts(KEYS) == ["settings/theme"])
        self.assertEqual(self.text("detail"), "")

    def test_a_change_during_a_click_keeps_it(self):
        self.open(prefix="items/")
        with clicking(center(f"{CELLS}:nth-child(2)")):
            self.sql("UPDATE items SET name = 'nut'")
            self.wait(lambda: any("nut" in text for text in self.texts(CELLS)))
        self.wait(lambda: self.text("detail-key") == "items/1")

    def test_an_outage_shows_no_rows_of_another_table(self):
        self.open(prefix="items/")
        self.link.cut()
        self.wait(lambda: self.text("status") == "reconnecting")
        self.click("settings")
        self.wait(lambda: self.texts(KEYS) == [])
        self.assertEqual([self.texts("[aria-current=true]"), self.text("count")], [["settings"], "not loaded yet"])
        self.pictures("outage")
        self.link.mend()
        self.wait(lambda: self.texts(KEYS) == ["settings/theme"])

    def test_a_table_keeps_its_recent_changes(self):
        self.open()
        self.sql("UPDATE items SET qty = 41")
        self.set("theme", "light")
        self.wait(lambda: len(self.texts("#recent li")) == 2)
        self.click("items")
        self.wait(lambda: self.texts("#recent time + div") == ["items/1"])
        self.click("settings")
        self.wait(lambda: self.texts("#recent li") == [])
        note = self.browser.execute_script("return getComputedStyle(document.getElementById('recent'), '::before').content")
        self.assertIn("as they arrive", note)

    def test_recent_changes_mark_a_cut(self):
        self.open()
        self.sql("UPDATE items SET body = ?, qty = 1234567", "x" * 119)
        self.set("theme", "light")
        self.wait(lambda: len(self.texts("#recent li")) == 2)
        whole, cut = self.texts("#recent div:last-child")
        self.assertEqual([whole[-8:], cut[-10:]], ['"light"}', '"qty":123…'])

    def test_null_differs_from_text(self):
        self.sql("UPDATE items SET name = NULL, body = 'null', qty = 'NULL'")
        self.open(prefix="items/")
        self.assertEqual(self.texts(f"{CELLS} > span"), ["1", "NULL", "null", "NULL"])
        values = self.browser.find_elements(By.CSS_SELECTOR, f"{CELLS} > span")
        self.assertEqual([value.value_of_css_property("font-style") for value in values], ["normal", "italic", "normal", "normal"])

    def test_joined_text_reads_as_written(self):
        persian = "\u0645\u06cc\u200c\u062e\u0648\u0627\u0647\u0645!"
        emoji = "\U0001f469\u200d\U0001f4bb \u2764\ufe0f\u200d\U0001f525 \U0001f3f4\U000e0067\U000e0062\U000e0073\U000e0063\U000e0074\U000e007f"
        self.sql("UPDATE items SET name = ?, body = ?, qty = ?", persian, emoji, "ad\u200dmin")
        self.open(prefix="items/")
        self.assertEqual(self.texts(CELLS), ["1", persian, emoji, "ad\\u{200d}min"])
        self.assertEqual(self.texts(f"{CELLS} > :dir(rtl)"), [persian])
        self.pictures("joined")

    def test_a_copied_value_stays_beside_its_label(self):
        self.open(prefix="items/")
        with self.screen(390):
            copy = "getSelection().selectAllChildren(document.querySelector('#rows .columns')); return String(getSelection())"
            self.wait(lambda: "name bolt" in self.browser.execute_script(copy))

    def test_further_columns_have_a_mark(self):
        for number in range(5, 13):
            self.sql(f"ALTER TABLE items ADD c{number} DEFAULT 'value {number}'")
        self.open(prefix="items/")
        self.assertEqual(self.texts(CELLS)[8:], ["+4 more"])
        self.click("items/1")
        self.wait(lambda: "value 12" in self.text("detail-value"))
        self.pictures("twelve")

    def test_a_long_value_hides_no_column(self):
        body = "\u00e4 word " * 286 + "."
        self.sql("UPDATE items SET body = ?", body)
        self.open(prefix="items/")
        self.assertEqual(self.texts("#names .columns > *"), ["id", "name", "body", "qty"])
        self.assertEqual(self.texts(CELLS), ["1", "bolt", body[:40] + "\u2026", "40"])
        self.click("items/1")
        self.wait(lambda: self.texts(".fields > * > *") == ["id", "1", "name", "bolt", "body", body, "qty", "40"])
        self.pictures("long")
        self.sql("UPDATE items SET body = body || ' The end.'")
        self.wait(lambda: f"{body} The end." in self.texts(".fields > * > *"))

    def test_details_load_again_after_an_outage(self):
        self.sql("UPDATE items SET body = ?", "x" * 2003)
        self.open()
        self.link.cut()
        self.click("items/1")
        self.wait(lambda: "only a part" in self.text("detail-length"))
        self.link.mend()
        self.wait(lambda: "x" * 2003 in self.texts(".fields > * > *"))
        self.assertNotIn("only a part", self.text("detail-length"))

    def test_much_binary_data_can_be_shown(self):
        self.open()
        script = """
            const target = document.createElement("div");
            (await import("/text.js")).show(target, "a\\xff".repeat(150_000));
            return target.textContent === "a\\\\xff".repeat(150_000);
        """
        self.assertTrue(run(script))

    def test_a_failure_leaves_no_old_details(self):
        self.sql("UPDATE items SET body = ?", "x" * 2003)
        self.open()
        self.click("items/1")
        self.wait(lambda: "x" * 2003 in self.texts(".fields > * > *"))
        run("""
            document.getElementById("detail-value").replaceChildren = function (content) {
              if (content.textContent.includes("y".repeat(2003))) throw new RangeError("too large");
              Element.prototype.replaceChildren.call(this, content);
            };
        """)
        self.sql("UPDATE items SET body = ?", "y" * 2003)
        self.wait(lambda: "y" * 40 + "\u2026" in self.texts(".fields > * > *"))
        self.assertIn("only a part", self.text("detail-length"))
        self.sql("UPDATE items SET body = ?", "z" * 2003)
        self.wait(lambda: "z" * 2003 in self.texts(".fields > * > *"))

    def test_details_cut_a_huge_value(self):
        for number in range(5, 13):
            self.sql(f"ALTER TABLE items ADD c{number} DEFAULT 'value {number}'")
        self.sql("UPDATE items SET body = ?", "a" + "\u00e4" * 500_000)
        self.open()
        self.click("items/1")
        self.wait(lambda: "value 12" in self.texts(".fields > * > *"))
        body = next(text for text in self.texts(".fields > * > *") if text.startswith("a\u00e4"))
        self.assertEqual(body[31_999:32_100], "\u00e4\u2026 (cut: 1,000,003 bytes as JSON)")
        self.assertIn("cut after 64 kB", self.text("detail-length"))

    def test_whole_rows_reveal_nothing_else(self):
        self.sql("INSERT INTO users VALUES(7, ?, 'hash')", "n" * 2003)
        (self.directory / "token").write_text("operator")
        (self.directory / "secret").write_text("s" * 32)
        server = self.serve(
            self.file, "--token-file", self.directory / "token", "--jwt-key-file", self.directory / "secret", "--jwt-audience", "shop",
            "--set", "mine=items", "--grant", "mine.qty=token.sub", "--grant", "users.id=mine.id", "--columns", "users=id,name",
        )

        def get(key, password="operator"):
            with httpx.stream("GET", f"{server.url}/events", params={"key": key}, auth=("any", password), timeout=LIMIT) as response:
                return response.status_code, next((line for line in response.iter_lines() if line.startswith("data: ")), "")

        _, row = get("users/7,7")
        self.assertIn("n" * 2003, row)
        self.assertNotIn("hash", row)
        self.assertEqual(get("users/7,7", "wrong"), (401, ""))
        for key in ["users/7", "users/", "items/1", "items/40,1", "mine/40,1", "settings/theme", ""]:
            self.assertEqual(get(key), (200, "data: null"), key)

    def test_a_cut_list_has_its_order_and_total(self):
        self.sql("WITH n(n) AS (SELECT 2 UNION ALL SELECT n + 1 FROM n WHERE n < 120000) INSERT INTO items(id) SELECT n FROM n")
        self.open(prefix="items/")
        self.assertEqual(self.text("count"), "the first 50,000 of 120,000")
        self.assertEqual(self.texts(KEYS)[:3], ["items/1", "items/10", "items/100"])
        self.assertIn("10 comes before 2", self.text("hint"))
        self.pictures("cut")
        # The page has none of these rows.
        self.sql("DELETE FROM items WHERE id BETWEEN 60000 AND 99999")
        self.wait(lambda: self.text("count") == "the first 50,000 of 80,000")

    def search(self, text, *keys):
        field = self.browser.find_element(By.ID, "prefix")
        field.clear()
        field.send_keys(text)
        self.wait(lambda: unquote(self.browser.current_url).endswith(f"#{text}") and self.text("count").startswith(f"{len(keys)} key"))
        self.wait(lambda: self.texts(KEYS) == list(keys))

    def test_a_search_finds_quoted_and_plain_keys(self):
        for key in ["1001", "1001-XL", "1002"]:
            self.set(key, "shirt")
        self.open()
        self.search("settings/1001", "settings/'1001'", "settings/1001-XL")
        self.assertEqual([self.text("count"), self.text("hint")], ["2 keys", ""])
        for key in ["1003", "10010", "1001-S"]:
            self.set(key, "new")
        self.wait(lambda: self.texts(KEYS) == ["settings/'1001'", "settings/'10010'", "settings/1001-S", "settings/1001-XL"])
        self.search("settings/10010", "settings/'10010'")
        self.wait(lambda: self.texts("#recent time + div") == ["settings/'10010'"])

    def test_a_search_finds_the_start_of_quoted_keys(self):
        for key in ["10115", "10117", "10243"]:
            self.set(key, "Berlin")
        self.open()
        self.search("settings/101", "settings/'10115'", "settings/'10117'")
        self.search("settings/'102", "settings/'10243'")

    def test_a_search_finds_text_as_it_was_written(self):
        keys = {"1e16": "'1e16'", "inf": "'inf'", "NULL": "'NULL'", "Doe, J.": "Doe%2C J.", "5% off": "5%25 off"}
        for text in keys:
            self.set(text, "text")
        self.open()
        for text, key in keys.items():
            self.search(f"settings/{text}", f"settings/{key}")

    def test_a_search_covers_each_column(self):
        self.sql("CREATE TABLE stock(shop, sku, PRIMARY KEY(shop, sku))")
        self.sql("INSERT INTO stock VALUES(1, 2), (1, '2'), ('1', '25'), (1, 3), (12, 2)")
        self.open("--table", "stock")
        self.search("stock/1,2", "stock/'1','25'", "stock/1,'2'", "stock/1,2")
        self.sql("INSERT INTO stock VALUES('1', 4), ('1', 20)")
        self.wait(lambda: self.texts(KEYS) == ["stock/'1','25'", "stock/'1',20", "stock/1,'2'", "stock/1,2"])

    def test_the_hint_leads_to_each_table(self):
        tables = [f"table{number}" for number in range(6)]
        for table in tables:
            self.sql(f"CREATE TABLE {table}(id INTEGER PRIMARY KEY)")
        self.sql("INSERT INTO table5 VALUES(77)")
        self.open(*[f"--table={table}" for table in tables])
        self.search("77")
        self.assertEqual(self.texts("#hint a"), [f"{table}/77" for table in ["items", "settings", *tables]])
        self.pictures("tables")
        self.browser.find_element(By.LINK_TEXT, "table5/77").click()
        self.wait(lambda: self.texts(KEYS) == ["table5/77"])

    def test_a_key_may_start_a_tables_name(self):
        self.set("it", "Italy")
        self.open()
        self.search("it", "items/1")
        self.pictures("start-of-table")
        self.browser.find_element(By.LINK_TEXT, "settings/it").click()
        self.wait(lambda: self.texts(KEYS) == ["settings/it"])

    def test_a_failed_search_names_the_key_columns(self):
        self.sql("CREATE TABLE stock(sku, shop, PRIMARY KEY(shop, sku))")
        self.open("--table=stock", "--key=items=qty")
        for text, form in [("items/1", "items/qty,id"), ("stock/1", "stock/shop,sku")]:
            self.search(text)
            self.assertEqual(self.text("hint"), f"The keys of this table have the form {form}.")
        self.pictures("key-columns")

    def test_a_pasted_space_gets_a_hint(self):
        self.open()
        for text in ["items/1 ", " items/1"]:
            self.search(text)
            self.assertIn("a space", self.text("hint"))
            self.pictures("space")
            self.browser.find_element(By.CSS_SELECTOR, "#hint a").click()
            self.wait(lambda: self.texts(KEYS) == ["items/1"])

    def test_details_keep_their_row_in_view(self):
        # The details grow a second time, when the long value has loaded.
        self.sql("WITH n(n) AS (SELECT 2 UNION ALL SELECT n + 1 FROM n WHERE n < 200) INSERT INTO items(id, body) SELECT n, ? FROM n", "x" * 2003)
        self.open(prefix="items/")
        is_in_view = """
            const { x, top, bottom } = document.querySelector("[aria-selected=true]").getBoundingClientRect();
            return [top + 2, bottom - 2].every((y) => document.elementFromPoint(x + 20, y)?.closest("[aria-selected=true]"));
        """
        for width, height in [(1280, 800), (390, 800), (844, 390), (932, 430)]:
            with self.screen(width, height):
                self.browser.refresh()
                self.wait(lambda: self.texts(KEYS))
                run("document.getElementById('table').scrollIntoView({ block: 'nearest' })")
                with clicking(run("const { x, bottom } = document.getElementById('table').getBoundingClientRect(); return { x: x + 20, y: bottom - 10 }")):
                    pass
                self.wait(lambda: "x" * 2003 in self.texts(".fields > * > *") and run(is_in_view))
                self.picture(f"last-row-{width}", width, height, at_top=True)

    def test_a_search_without_a_table_gets_a_hint(self):
        self.sql("INSERT INTO items(id) VALUES(12345)")
        self.open()
        self.browser.find_element(By.ID, "prefix").send_keys("12345")
        self.wait(lambda: "table/key. Try items/12345 or settings/12345" in self.text("keys"))
        self.pictures("search")
        self.browser.find_element(By.LINK_TEXT, "items/12345").click()
        self.wait(lambda: self.texts(KEYS) == ["items/12345"])
        self.assertEqual(self.text("hint"), "")
