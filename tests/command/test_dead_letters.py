"""`run --incremental --once` from cron, with a row that the command keeps refusing."""

import json

from processes import KVWATCH, CommandTest, eventually

REFUSE = ["--", "sh", "-c", "! grep settings/a || exit 65"]


class RepeatTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.dead = self.directory / "dead"
        self.flags = [self.file, "--table=settings", "--incremental", f"--position={self.directory}/job", f"--dead-letters={self.dead}"]

    def catch_up_twice(self, *flags):
        for _ in range(2):
            self.assertIn('"key":"settings/a"', self.kvwatch("run", *self.flags, "--once", *flags, *REFUSE))

    def letters(self):
        lines = map(json.loads, self.dead.read_text("utf-8-sig").split())
        return [line["row"]["value"] if "row" in line else line["type"] for line in lines]

    def test_only_the_last_letter_is_not_repeated(self):
        values = ["A", "B", "A", 2**60, 2**60 + 1]
        for value in values:
            self.set("a", value)
            self.catch_up_twice()
        self.sql("DELETE FROM settings")
        self.catch_up_twice()
        self.assertEqual(self.letters(), [*values, "delete"])

    def test_edited_file_counts_unless_in_doubt(self):
        self.set("a", "A")
        self.catch_up_twice()
        self.dead.write_text(self.dead.read_text() + "\n", "utf-8-sig", newline="\r\n")
        self.catch_up_twice()
        self.assertEqual(self.letters(), ["A"])
        self.dead.write_text(self.dead.read_text() + '{"type":"note"}\n')
        self.catch_up_twice()
        self.catch_up_twice("--commits")
        self.assertEqual(self.letters(), ["A", "note", "A", "A", "commit"])

    def test_moved_file_starts_anew(self):
        self.kvwatch("install", self.file, "--table=settings")
        run = self.start(KVWATCH, "run", *self.flags, *REFUSE)
        for count in [1, 2]:
            self.set("a", "A")
            eventually(lambda count=count: "".join(run.messages).count("set aside") == count)
            self.assertEqual(self.letters(), ["A"])
            self.dead.rename(self.directory / "moved")
