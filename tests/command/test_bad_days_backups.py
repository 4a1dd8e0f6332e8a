"""The manual's backup and restore of a SQLite file, as printed."""

import json
import os

from processes import eventually
from test_bad_days import RecipeTest, with_free_space


class BackupTest(RecipeTest):
    page = "docs/command/reference/sqlite-recovery.md"

    def setUp(self):
        super().setUp()
        self.file = self.file.rename("app.db")
        self.kvwatch("install", self.file, "--table", "settings")
        self.set("port", 80)
        self.set("host", "db")
        self.sql("INSERT INTO users(name) VALUES(zeroblob(4000000))")
        self.saved = self.settings()
        self.backup = self.printed(".backup backup.db")
        self.restore = self.printed(".restore backup.db")
        self.restore_side_file = self.printed(".restore backup-ends.db")
        self.replica = {}

    def settings(self):
        return dict(self.sql("SELECT 'settings/' || name, value FROM settings"))

    def catch_up(self):
        """Updates the replica. Returns whether its position has resumed."""
        output = self.shell("kvwatch tail app.db --position copy.json --state --once")
        lines = [json.loads(text) for text in output.splitlines()]
        for line in lines:
            if line["type"] == "reset":
                self.replica.clear()
            elif line["type"] == "delete":
                del self.replica[line["key"]]
            elif "row" in line:
                self.replica[line["key"]] = line["row"]["value"]
        self.assertEqual(self.replica, self.settings())
        return all(line["type"] != "reset" for line in lines)

    def test_consumer_follows_a_restore_after_failed_backups(self):
        self.catch_up()
        self.shell(self.backup)
        self.set("port", 81)
        self.sql("DELETE FROM settings WHERE name = 'host'")
        self.catch_up()
        self.shell(with_free_space(1024, self.backup), succeeds=False)

        self.shell(self.restore)
        self.assertEqual(self.settings(), self.saved)
        # These changes reuse the revisions that the restore has undone.
        for value in range(3):
            self.set("later", value)
        self.catch_up()

    def restore_both_files(self):
        self.shell(self.restore)
        self.shell(self.restore_side_file)
        for value in range(3):
            self.set("later", value)

    def test_older_position_resumes_after_restoring_both_files(self):
        self.catch_up()
        self.shell(self.backup)
        self.sql("DELETE FROM settings WHERE name = 'host'")
        self.shell("kvwatch tail app.db --position other.json --once")
        self.restore_both_files()
        self.assertTrue(self.catch_up())

    def test_newer_position_reloads_after_restoring_both_files(self):
        self.catch_up()
        self.shell(self.backup)
        self.sql("DELETE FROM settings WHERE name = 'host'")
        self.catch_up()
        self.restore_both_files()
        self.assertFalse(self.catch_up())

    def test_unfinished_backup_leaves_the_side_file_unchanged(self):
        self.catch_up()
        with self.connect("app.db-kvwatch-ends") as side_file:
            side_file.execute("INSERT INTO positions VALUES('large', hex(zeroblob(4000000)), NULL)")
        self.shell(with_free_space(1024, self.backup), succeeds=False)
        self.shell(self.restore_side_file, succeeds=False)
        self.set("port", 81)
        self.assertTrue(self.catch_up())

    def test_missing_backup_leaves_the_database_unchanged(self):
        self.shell(self.restore, succeeds=False)
        self.assertEqual(self.settings(), self.saved)

    def test_unfinished_backup_leaves_the_database_unchanged(self):
        self.shell(with_free_space(1024, self.backup), succeeds=False)
        self.shell(self.restore, succeeds=False)
        self.assertEqual(self.settings(), self.saved)

    def test_missing_database_leaves_the_backup_unchanged(self):
        self.shell(self.backup)
        self.file.unlink()
        self.shell(self.backup, succeeds=False)
        self.shell(self.restore)
        self.assertEqual(self.settings(), self.saved)

    def test_commits_do_not_restart_a_backup(self):
        self.sql("INSERT INTO users(name) VALUES(zeroblob(50000000))")
        with self.connect() as application:
            application.execute("PRAGMA synchronous = OFF")
            backup = self.start("bash", "-c", self.backup)
            eventually(lambda: os.path.exists("backup.db") and os.path.getsize("backup.db"))
            application.execute("DELETE FROM settings")
            self.assertEqual(backup.wait(), 0, backup.messages)
        self.shell(self.restore)
        self.assertEqual(self.settings(), self.saved)
