"""What `kvwatch run` does after each exit status of its command."""

import fcntl
import http.server
import json
import os
import re
import threading

from processes import KVWATCH
from slots import SlotTest
from test_incremental import PRINT, OnceTest, summary
from test_run import GUIDE

# Prints its input as one line if the condition that follows does not end it. `$run` counts the runs from 1.
SCRIPT = 'cd "$0"; cat > input; echo >> runs; run=$(wc -l < runs); rows=$(wc -l < input); {}; {{ ' + PRINT + "; }} < input"
REFUSE = "grep -q bad input && exit 65"


def lines(run):
    return [json.loads(line) for line in run.line().strip().split("\t")]


def keys(run, count):
    """Returns the keys of the next successful runs, without their table."""
    found = []
    while len(found) < count:
        found += [line["key"].partition("/")[2] for line in lines(run) if "key" in line]
    return found


class Modes:
    """The tests of all modes. A subclass has the table `settings`, `flags`, and `commit`."""

    def follow(self, condition, *flags):
        return self.start(KVWATCH, "run", *self.flags, *flags, "--", "sh", "-c", SCRIPT.format(condition), self.directory)

    def catch_up(self, condition, *flags, status=0):
        run = self.follow(condition, "--once", *flags)
        self.assertEqual(run.wait(), status, run.messages)
        self.messages = "".join(run.messages)
        return [summary(line) for line in run.lines.queue]

    def insert(self, **rows):
        self.commit("INSERT INTO settings VALUES " + ",".join(f"('{name}', '{value}')" for name, value in rows.items()))

    def runs(self):
        return len((self.directory / "runs").read_text())

    @property
    def dead(self):
        return self.directory / "dead letters"

    def letters(self):
        return [summary(line)[0] for line in self.dead.read_text().splitlines()]

    def test_try_later_keeps_one_run_in_order(self):
        self.insert(a=1, b=1)
        for value in [2, 3]:
            self.commit(f"UPDATE settings SET value = '{value}' WHERE name = 'a'")
        run = self.follow("[ $run -le 5 ] && exit 75", "--settle=2s")
        self.assertEqual([line["row"]["value"] for line in lines(run)], list("1123"))

    def test_refused_row_is_named_and_kept(self):
        self.insert(a=1, b="bad", c=1)
        run = self.follow(REFUSE, "--max-rows=100")
        self.assertEqual(keys(run, 1), ["a"])
        run.says("65. on settings/b: trying again")
        run.terminate()
        self.assertIn("put b", [line for run in self.catch_up("true") for line in run])

    def test_dead_letters_let_the_other_rows_pass(self):
        self.insert(a=1, b="bad", c=1)
        self.insert(d=1)
        self.insert(e="bad")
        runs = self.catch_up(REFUSE, "--dead-letters", self.dead)
        self.assertEqual([line for run in runs for line in run], ["put a", "put c", "put d"])
        self.assertEqual(self.letters(), ["put b", "put e"])
        self.assertEqual(self.dead.stat().st_mode & 0o077, 0)
        self.assertIn("refuses settings/b", self.messages)
        self.assertEqual(self.catch_up("true"), [])

    def test_dead_letter_keeps_its_commit(self):
        self.insert(a=1, b="bad")
        run = self.follow(REFUSE, "--dead-letters", self.dead, "--commits")
        found = [(line["type"], line.get("partial")) for line in lines(run) + lines(run)]
        self.assertEqual(found, [("put", None), ("commit", True), ("commit", None)])
        self.assertEqual(self.letters(), ["put b", "commit"])

    def test_only_a_refusal_sets_a_row_aside(self):
        self.insert(a=1)
        for status in [1, 75]:
            self.catch_up(f"exit {status}", "--dead-letters", self.dead, status=status)
        self.catch_up("exit 65", status=65)
        self.assertEqual((self.letters(), self.runs(), self.catch_up("true")), ([], 3, [["put a"]]))

    def test_unwritable_dead_letter_keeps_its_row(self):
        self.insert(a="bad")
        self.catch_up("rm dead*; mkdir 'dead letters'; exit 65", "--dead-letters", self.dead, status=1)
        self.assertIn("cannot write --dead-letters", self.messages)
        self.assertEqual(self.catch_up("true"), [["put a"]])


class FileTest(OnceTest):
    mode = ()

    def setUp(self):
        super().setUp()
        self.commit = self.sql
        self.install()
        self.prepare()

    def prepare(self):
        self.flags = [*self.source, "--position", self.position, *self.mode]
        self.once("--position", self.position, *self.mode)

    def check_marks_are_no_dead_letters(self, *flags):
        self.insert(a=1)
        for mark in ["reset", "ready"]:
            self.position.unlink()
            self.catch_up(f"grep -q {mark} input && exit 65", "--dead-letters", self.dead, *flags, status=65)
            self.assertIn(f"on a `{mark}` line", self.messages)
        self.assertEqual(self.letters(), [])
        self.position.unlink()
        self.set("a", "bad")
        self.assertEqual(self.catch_up(REFUSE, "--dead-letters", self.dead, *flags), [["reset"], ["ready"]])
        self.assertEqual(self.letters(), ["state a"])


class PlainTest(Modes, FileTest):
    def test_max_rows_gets_a_backlog_through(self):
        self.fill(1500)
        self.assertEqual([len(run) for run in self.catch_up("[ $rows -gt 1000 ] && exit 1", "--max-rows=1000")], [1000, 500])

    def test_reload_runs_once_after_an_outage(self):
        for name in "abc":
            self.set(name, 1)
        run = self.follow("[ $run = 1 ] && exit 65; [ $run -le 7 ] && exit 1")
        self.assertEqual(len(lines(run)), 3)

    def test_position_passes_only_whole_transactions(self):
        self.insert(a=1)
        # Without a follower in between, both commits would share a revision.
        self.kvwatch("tail", *self.source, "--once")
        self.insert(b=1, c=1)
        self.assertEqual(self.catch_up("[ $run = 3 ] && exit 1", "--max-rows=1", status=1), [["put a"], ["put b"]])
        self.assertEqual(self.catch_up("true"), [["put b", "put c"]])

    def test_position_passes_only_whole_states(self):
        self.position.unlink()
        self.insert(a=1, b=1)
        self.assertEqual(self.catch_up("[ $run = 2 ] && exit 1", "--state", "--max-rows=2", status=1), [["reset", "state a"]])
        self.assertEqual(self.catch_up("true", "--state"), [["reset", "state a", "state b", "ready"]])

    def test_marks_are_no_dead_letters(self):
        self.check_marks_are_no_dead_letters("--state")

    def test_last_dead_letter_is_repaired(self):
        whole = '{"type":"put","key":"settings/old"}'
        for content in [whole, f"{whole}\r\n", f"{whole}\n{whole[:20]}"]:
            self.dead.write_text(content)
            self.set("a", f"bad {len(content)}")
            self.catch_up(REFUSE, "--dead-letters", self.dead)
            self.assertEqual(self.letters(), ["put old", "put a"])

    def test_other_files_take_no_dead_letters(self):
        for path in [self.file, self.position, self.directory, os.devnull, self.directory / "missing/file"]:
            self.catch_up("true", "--dead-letters", path, status=1)
            self.assertIn("--dead-letters", self.messages)

    def test_locked_file_is_reported(self):
        with self.dead.open("w") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            self.catch_up("true", "--dead-letters", self.dead, status=1)
        self.assertIn("has locked it", self.messages)

    def test_whole_state_refuses_both_flags(self):
        for flag in ["--max-rows=1", "--dead-letters=file"]:
            self.catch_up("true", "--whole-state", flag, status=2)

    def test_quiet_keeps_only_warnings_and_errors(self):
        line = ["run", self.file, "--table=users", "--once", "--quiet"]
        self.assertEqual(self.kvwatch(*line, "--", "true"), "")
        self.assertRegex(self.kvwatch(*line, "--position=other", "--state", "--", "false", "|", status=1), "(?s)warning.*failed")

    def test_columns_take_both_forms(self):
        self.sql("INSERT INTO users VALUES(1, 'ann', 'secret')")
        tail = ["tail", self.file, "--table=users", "--once"]
        self.assertIn('{"id":1,"name":"ann"}', self.kvwatch(*tail, "--columns=id, name"))
        for flags in [["--columns=users=id,name"], ["--table=Users", "--columns=users = name"]]:
            self.kvwatch("install", self.file, *flags)
            self.assertIn('{"id":1,"name":"ann"}', self.kvwatch(*tail))

    def test_webhook_refuses_only_bad_rows(self):
        class Hook(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                self.send_response(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["status"])
                self.send_header("Retry-After", "1")
                self.end_headers()

        server = self.enterContext(http.server.HTTPServer(("127.0.0.1", 0), Hook))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        script = re.search(r"file webhook -->\n```sh\n(.*?)```", GUIDE.read_text(), re.DOTALL)[1]
        (self.directory / "webhook").write_text(script)

        def post(status, scheme="http"):
            command = f"""echo '{{"status":{status}}}' | sh webhook {scheme}://127.0.0.1:{server.server_port}"""
            return self.start("sh", "-c", command, env={"no_proxy": "*"})

        expected = {200: 0, 204: 0, 413: 65, 422: 65, **dict.fromkeys([301, 400, 401, 403, 404, 405, 429, 500, 503], 75)}
        posts = {status: post(status) for status in expected}
        self.assertEqual({status: process.wait() for status, process in posts.items()}, expected)
        self.assertEqual(post(200, "htp").wait(), 75)


class IncrementalTest(Modes, FileTest):
    mode = ("--incremental",)

    def test_rate_limit_splits_no_update(self):
        self.fill(900)
        self.assertEqual(len(lines(self.follow("[ $((run % 5)) = 0 ] || exit 1"))), 900)

    def test_large_update_takes_few_runs(self):
        self.fill(10_000)
        run = self.follow("[ $rows -gt 1000 ] && exit 1")
        self.assertEqual(len(set(keys(run, 10_000))), 10_000)
        # 5e8d4c98 takes 20.
        self.assertLessEqual(self.runs(), 40)

    def test_advice_names_the_statuses_and_the_row(self):
        self.insert(a=1, b=1)
        self.follow("exit 1").says("(?s)75.*65.*--max-rows.* on settings/a")

    def test_deleted_row_passes_with_any_status(self):
        self.insert(a="bad")
        self.insert(b=1)
        self.sql("DELETE FROM settings WHERE name = 'a'")
        run = self.follow("grep -q bad input && exit 1")
        while "b" not in keys(run, 1):
            pass
        run.says("skipping a change of settings/a")

    def test_many_corrected_rows_wait_out_one_outage(self):
        self.insert(**{f"k{nth}": "bad" if nth % 2 else 1 for nth in range(40)})
        self.sql("UPDATE settings SET value = 1")
        self.insert(last=1)
        run = self.follow("grep -q bad input && exit 1", "--max-rows=2")
        while "last" not in keys(run, 1):
            pass
        self.assertLess("".join(run.messages).count("trying again"), 20)

    def test_no_delete_overtakes_during_an_outage(self):
        self.sql("CREATE TABLE folders(id integer PRIMARY KEY, parent integer REFERENCES folders ON DELETE CASCADE)")
        self.sql("INSERT INTO folders VALUES(1, NULL), (2, 1), (3, 2), (4, 3), (5, 4)")
        self.source = [self.file, "--table=folders"]
        self.install()
        flags = [*self.source, "--incremental", "--position"]
        for length in range(1, 13):
            (self.directory / str(length)).mkdir()
            self.once("--incremental", f"--position={length}/job")
        for folder in [2, 3]:
            self.sql("UPDATE folders SET parent = 1 WHERE parent = ?", folder)
            self.sql("DELETE FROM folders WHERE id = ?", folder)
        runs = [
            self.start(KVWATCH, "run", *flags, f"{length}/job", "--", "sh", "-c", SCRIPT.format(f"[ $run -le {length} ] && exit 1"), length)
            for length in range(1, 13)
        ]
        for run in runs:
            self.assertEqual(keys(run, 4), list("3243"))
        runs[-1].says("restart `run`")

    def test_only_try_later_keeps_the_stored_limit(self):
        self.fill(900)
        self.catch_up("exit 75", status=75)
        self.catch_up("exit 1", status=1)
        self.assertEqual(len(self.catch_up("true")[0]), 250)

    def test_marks_are_no_dead_letters(self):
        self.check_marks_are_no_dead_letters()

    def test_dead_letter_returns_with_a_comparison(self):
        self.insert(a="bad")
        self.catch_up(REFUSE, "--dead-letters", self.dead)
        self.assertEqual(self.catch_up("true", "--columns=name,value"), [["put a"]])

    def test_refused_row_of_a_difference_comes_last(self):
        self.insert(a="bad", b=1, c=1)
        self.assertEqual(set(keys(self.follow(REFUSE, "--columns=name,value"), 2)), {"b", "c"})

    def test_flaky_service_keeps_no_run_small(self):
        self.position.unlink()
        self.fill(200)
        run = self.follow("[ $run -ge 11 ] && [ $((run % 3)) = 2 ] || exit 1")
        while "ready" not in summary(run.line()):
            self.assertLess(self.runs(), 76)

    def test_transaction_may_insert_children_first(self):
        self.insert(child=1, parent=1)
        condition = "if grep -q child input; then [ -e parent ] || exit 1; else touch parent; fi"
        self.assertEqual(keys(self.follow(condition), 2), ["parent", "child"])

    def test_strict_copy_of_a_tree_catches_up(self):
        self.sql("CREATE TABLE folders(id integer PRIMARY KEY, parent integer REFERENCES folders)")
        self.sql("INSERT INTO folders VALUES(1, NULL), (2, NULL), (3, 2)")
        self.flags = [self.file, "--table=folders", "--incremental", "--position=tree"]
        self.catch_up("true")
        for statement in ["INSERT INTO folders VALUES(4, NULL)", "UPDATE folders SET parent = 4 WHERE id IN(1, 3)", "DELETE FROM folders WHERE id = 2"]:
            self.sql(statement)
        # Rows 1 and 3 need row 4, and the delete needs the move of row 3.
        condition = "key=$(jq -r .key < input | cut -c 9-); case $key in 1|3) [ -e 4 ];; 2) [ -e 3 ];; esac && touch $key || exit 65"
        self.assertEqual(keys(self.follow(condition, "--max-rows=1"), 6), list("413234"))


class SlotModeTest(Modes, SlotTest):
    def setUp(self):
        super().setUp()
        self.commit = self.execute
        self.execute("CREATE TABLE settings(name text PRIMARY KEY, value text)")
        self.install("settings")
        self.flags = [self.url, "--slot=mail"]

    def check_earlier_commits_are_confirmed(self, status):
        for name in "abcdefgh":
            self.insert(**{name: "bad" if name == "e" else 1})
        run = self.follow(f"grep -q bad input && exit {status}")
        self.assertEqual(keys(run, 4), list("abcd"))
        run.says("on settings/e")
        run.terminate()
        self.assertEqual([line["key"][-1] for line in self.drain()], list("efgh"))

    def test_commits_before_a_refusal_are_confirmed(self):
        self.check_earlier_commits_are_confirmed(65)

    def test_commits_before_a_failure_are_confirmed(self):
        self.check_earlier_commits_are_confirmed(1)

    def test_transaction_stays_whole_without_a_flag(self):
        self.insert(a=1, b="bad")
        run = self.follow(REFUSE)
        run.says("(?s)(failed.*?){3}")
        self.assertTrue(run.lines.empty())

    def test_refused_transaction_is_named(self):
        self.insert(a=1, b="bad")
        self.follow(REFUSE).says("transaction of 2 rows that begins with settings/a")

    def test_rate_limit_keeps_no_batch_small(self):
        self.insert(a=1)
        self.insert(b=1)
        run = self.follow("[ $run -le 6 ] || [ $((run % 2)) = 0 ] && exit 1", "--settle=1s")
        run.says("failed")
        self.commit_many(1, 900)
        keys(run, 902)
        self.assertLess(self.runs(), 50)

    def commit_many(self, first, last):
        self.execute(f"DO $$ BEGIN FOR nth IN {first}..{last} LOOP INSERT INTO settings VALUES(nth, 1); COMMIT; END LOOP; END $$")

    def test_timeout_passes_fewer_transactions(self):
        self.commit_many(1, 60)
        run = self.follow("[ $rows -gt 40 ] && exec sleep 600", "--timeout=2s", "--settle=1s")
        found = set()
        while len(found) < 60:
            found.update(keys(run, 1))
        run.says("exceeded --timeout")

    def test_backlog_returns_to_full_batches(self):
        self.insert(a="bad")
        self.commit_many(1, 3999)
        self.assertEqual(len(self.catch_up(REFUSE, "--dead-letters", self.dead)[-1]), 1000)

    def test_refused_row_is_found_in_the_spool(self):
        self.execute("INSERT INTO settings SELECT n, CASE n WHEN 1500 THEN 'bad' ELSE repeat('x', 1000) END FROM generate_series(1, 3000) n")
        runs = self.catch_up(REFUSE, "--dead-letters", self.dead)
        numbers = [int(re.search(r"\d+", line)[0]) for run in runs for line in run]
        self.assertTrue(numbers == [*range(1, 1500), *range(1501, 3001)], numbers)

    def test_polled_transaction_has_its_deletes_first(self):
        self.insert(b=1)
        self.flags = [self.url, "--table=settings", "--incremental", "--position", self.directory / "job"]
        run = self.follow("true")
        lines(run)
        self.execute("UPDATE settings SET name = 'a'")
        self.assertEqual(summary(run.line()), ["delete b", "put a"])

    def test_columns_need_no_table(self):
        self.insert(a=1)
        self.assertEqual(self.drain("--columns=name")[0]["row"], {"name": "a"})

    def test_position_error_names_the_slot(self):
        self.assertIn("--slot NAME", self.kvwatch("tail", self.url, "--table=settings", "--position", self.directory / "job", status=1))

    def test_quiet_leaves_out_the_notice_of_polling(self):
        self.assertEqual(self.kvwatch("run", self.url, "--table=settings", "--once", "--quiet", "--", "true"), "")
