"""`run --once` with divided runs, whose starts end within a transaction or a search."""

import json
import pathlib

from test_run_resets import RestartTest

# Allows as many requests per start as its argument says, and refuses those with poison.
STRICT = "echo >> runs; [ $(wc -l < runs) -le $0 ] || exit 75; cat > input; grep -q poison input && exit 65; cat input >> received"


class MidwayTest(RestartTest):
    def stored(self):
        return json.loads(self.position.read_text())

    def test_starts_continue_within_a_transaction(self):
        self.commit("abcde")
        self.commit("f")
        self.assert_starts(["ab", "cd", "ef"], "--max-rows=2")
        self.assertEqual(self.stored()["midway"], {})

    def test_starts_get_past_a_backfill(self):
        self.commit("abcde")
        self.start_once()
        self.backfill("2")
        self.assert_starts(["ab", "cd", "e!"], "--max-rows=2")

    def test_single_requests_find_each_refused_row(self):
        for keys, value in [("ab", "1"), ("c", "poison"), ("d", "1")]:
            self.commit(keys, value)
        self.sql("INSERT INTO settings VALUES('e', 1), ('f', 'poison'), ('g', 1), ('h', 1), ('i', 1), ('j', 'poison')")
        self.migrate()
        self.commit("k", "poison")
        self.commit("l")
        for flags in [[], ["--max-rows=3"]]:
            saved = self.position.read_text()
            received = ""
            for _ in range(40):
                keys, status = self.start_once("--dead-letters=refused", *flags, script=STRICT)
                received += keys
                if status != 75:
                    break
            self.assertEqual((received, status), ("abdeghi!l", 0))
            letters = pathlib.Path("refused")
            self.assertEqual([json.loads(line)["key"][-1] for line in letters.read_text().splitlines()], list("cfjk"))
            letters.unlink()
            self.position.write_text(saved)

    def test_a_success_ends_the_stored_search(self):
        self.commit("abcdefghi", "poison")
        for _ in range(2):
            self.assertEqual(self.start_once("--dead-letters=refused", script=STRICT), ("", 75))
        self.assert_starts(["a", "bcdefghi"], "--dead-letters=refused")

    def test_a_kill_keeps_the_handled_part(self):
        self.commit("abc")
        script = "cat > input; grep -q settings/c input && kill -9 $PPID || cat input >> received"
        self.assertEqual(self.start_once("--max-rows=2", script=script), ("ab", -9))
        self.assert_starts(["c"], "--max-rows=2")

    def test_commits_repeat_the_whole_transaction(self):
        self.commit("abc")
        self.assertEqual(self.start_once("--max-rows=2", "--commits"), ("ab.", 75))
        self.run_once.says("the next start repeats this transaction")
        self.assertEqual(self.stored()["midway"], {})
        self.assertEqual(self.start_once("--max-rows=2", "--commits", accepted=2), ("ab.c.", 0))

    def test_commits_get_no_second_reset(self):
        self.commit("xy")
        self.commit("abc")
        self.migrate()
        self.assert_starts(["xy.ab.", "ab.c.!"], "--max-rows=2", "--commits", accepted=2)

    def test_commits_store_no_search(self):
        self.commit("a", "poison")
        self.commit("b")
        self.assertEqual(self.start_once("--dead-letters=refused", "--commits", script=STRICT), ("", 75))
        self.assertEqual(self.stored()["midway"], {})

    def test_commits_skip_no_part_of_other_starts(self):
        self.commit("abc")
        self.assertEqual(self.start_once("--max-rows=2"), ("ab", 75))
        self.assert_starts(["ab.c."], "--max-rows=2", "--commits", accepted=2)

    def test_catching_up_forgets_the_handled_part(self):
        self.commit("abc")
        self.assertEqual(self.start_once("--max-rows=2"), ("ab", 75))
        self.assertEqual(self.start_once("--max-rows=2", "--prefix=settings/z"), ("", 0))
        self.assertEqual(self.stored()["midway"], {})

    def test_other_lines_repeat_the_whole_transaction(self):
        self.commit("abc")
        self.start_once()
        self.sql("UPDATE settings SET value = 2")
        self.assertEqual(self.start_once("--max-rows=2"), ("ab", 75))
        self.assert_starts(["ab", "c"], "--max-rows=2", "--prev")

    def test_a_restore_voids_the_handled_part(self):
        self.copy(self.file, self.directory / "backup")
        self.commit("abc")
        self.assertEqual(self.start_once("--max-rows=2"), ("ab", 75))
        self.copy(self.directory / "backup", self.file)
        self.commit("abc")
        self.assert_starts(["!"], "--max-rows=2")

    def test_other_consumers_start_with_the_failed_reset(self):
        self.commit("a")
        self.migrate()
        self.assertEqual(self.start_once("--max-rows=2", accepted=0), ("", 75))
        failed = self.position.read_text()
        for flags, expected in [([], "!a!"), (["--state"], "!a!"), (["--max-rows=2"], "a!")]:
            self.position.write_text(failed)
            self.assertEqual(self.start_once(*flags), (expected, 0))
        self.position.write_text(failed)
        lines = self.kvwatch("tail", *self.resumable, "--once", "--quiet").splitlines()
        self.assertEqual([json.loads(line)["type"] for line in lines], ["start", "reset", "put", "reset"])

    def test_a_failed_reset_returns_without_its_gap(self):
        for keys in ["", "abc"]:
            self.position.write_text(json.dumps(self.stored() | {"version": 3, "midway": {"owes_reset": True}}))
            if keys:
                self.commit(keys)
            self.assert_starts(["!", "ab", "c"] if keys else ["!"], "--max-rows=2")
