"""What `install` says about migration tools, and what `migrate` says about its path."""

import json
import pathlib
import re

from processes import CommandTest

MANUAL = pathlib.Path(__file__).parents[2] / "docs/command/reference/sqlite.md"


class ToolTest(CommandTest):
    def remedies(self):
        return dict(re.findall(r"(?m)^  (\S+): (.*)$", self.kvwatch("install", self.file, "--table", "users")))

    def test_install_prints_the_remedies_of_the_manual(self):
        section = MANUAL.read_text().split("### Migration tools")[1].split("\n#")[0]
        rows = re.findall(r"(?m)^\| (\S+) \| `(\w+)` \| `(.*)` \|$", section)
        self.assertEqual(len(rows), section.count("` |\n"))
        self.assertIn("Flask-Migrate", [tool for tool, _, _ in rows])
        for table in {table for _, table, _ in rows}:
            self.sql(f"CREATE TABLE {table}(version)")
            printed = self.remedies()
            names = [name for (name,) in self.sql("SELECT name FROM sqlite_master WHERE type = 'table' AND name GLOB 'kvwatch_*'")]
            tables = json.dumps(names, separators=(",", ":"))
            self.assertEqual(printed, {tool: setting.replace("TABLES", tables) for tool, own, setting in rows if own == table})
            self.sql(f"DROP TABLE {table}")

    def test_harmless_tools_get_no_warning(self):
        for table in ["django_migrations", "schema_migrations", "migrations"]:
            self.sql(f"CREATE TABLE {table}(version)")
        self.assertEqual(self.remedies(), {})


class PathTest(CommandTest):
    def test_migrate_names_a_mistyped_path(self):
        for path, advice in [(self.directory / "ap.db", "check the path"), (f"sqlite:{self.file}", "by its path alone")]:
            for status in [0, 3]:
                said = self.kvwatch("migrate", path, "--", "sh", "-c", f"echo ran; exit {status}", status=status)
                self.assertRegex(said, f"(?s)^ran.*does not exist.*has not created.*{advice}")
                self.assertNotIn("not installed", said)

    def test_a_first_deployment_gets_no_warning(self):
        new = self.directory / "data/new.db"
        said = self.kvwatch("migrate", new, "--", "sh", "-c", 'mkdir "${0%/*}"; touch "$0"', new)
        self.assertIn("does not exist", said)
        self.assertNotIn("warning", said)
        self.assertIn("no tables yet", self.kvwatch("migrate", new, "--", "true"))
        self.assertIn("not installed", self.kvwatch("migrate", self.file, "--", "true"))
