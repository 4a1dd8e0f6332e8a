"""The help: its size, and its examples."""

import collections
import contextlib
import os
import pathlib
import re
import subprocess

import psycopg
from cluster import Cluster
from processes import KVWATCH, LIMIT, PROGRAMS, CommandTest, eventually, free_port
from users import SECRET

TODOS = "CREATE TABLE todos(id integer PRIMARY KEY, user_id integer, done integer, due text)"


class HelpTest(CommandTest):
    def help(self, *words, columns=None):
        env = {"COLUMNS": str(columns)} if columns else {}
        options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": LIMIT}
        return subprocess.run([KVWATCH, *words], env=env, check=True, **options).stdout

    def commands(self):
        names = re.findall(r"^  (\w+)  ", self.help("-h").split("Commands:")[1], re.MULTILINE)
        self.assertIn("serve", names)
        return [[], *([name] for name in names if name != "help")]

    def test_help_is_short_and_wrapped(self):
        for command in self.commands():
            for columns in [None, 100, 300]:
                short, long = (self.help(*command, flag, columns=columns).splitlines() for flag in ["-h", "--help"])
                self.assertLessEqual(len(short), 50, command)
                self.assertLessEqual(max(map(len, short + long)), 100, command)

    def test_long_help_has_what_short_help_omits(self):
        for text in ["--jwt-allow-http", "--max-user-streams", "--max-user-memory", "PGPASSWORD"]:
            self.assertIn(text, self.help("serve", "--help"))
            self.assertNotIn(text, self.help("serve", "-h"))

    def test_short_help_of_run_leads_to_a_durable_job(self):
        short, long = self.help("run", "-h"), self.help("run", "--help")
        modes = re.search(r"\nMode:\n((?:  .*\n)+)", short)[1]
        self.assertEqual(re.findall(r"(?m)^ +(--[\w-]+)", modes), ["--position", "--slot", "--whole-state", "--incremental"])
        for text in ["kvwatch install", "--position job.json", "65", "75"]:
            self.assertIn(text, short)
        for flag in ["--commits", "--incomplete-rows", "--settle", "--max-delay", "--max-backlog", "--max-size", "--stale-after"]:
            self.assertIn(flag, long)
            self.assertNotIn(flag, short)

    def test_the_reference_lists_each_flag(self):
        offered = collections.defaultdict(set)
        for command in self.commands()[1:]:
            for flag in re.findall(r"^  (?: {4}|-[^h], )(--[\w-]+)", self.help(*command, "--help"), re.MULTILINE):
                offered[flag].add(command[0])
        text = (pathlib.Path(__file__).parents[2] / "docs/command/reference/cli.md").read_text()
        listed = collections.defaultdict(set)
        for flag, commands in re.findall(r"^\| `(--[\w-]+)[^|]*\| ([^|]+) \|", text.split("\n## Flags\n")[1].split("\n## ")[0], re.MULTILINE):
            listed[flag].update(commands.split(", "))
        self.assertEqual(listed, offered)

    def test_each_example_runs(self):
        self.enterContext(contextlib.chdir(self.directory))
        url = self.enterContext(Cluster("wal_level = logical")).url()
        with psycopg.connect(url) as connection:
            connection.execute(TODOS)
        self.sql(TODOS)
        self.sql("INSERT INTO todos VALUES(1, 7, 0, NULL)")
        self.copy(self.file, "app.db")
        (self.directory / "secret").write_text(SECRET)
        for name in ["sync.sh", "migrate.sh"]:
            (self.directory / name).write_text("#!/bin/sh\ncat > /dev/null; echo ran\n" if name == "sync.sh" else "#!/bin/sh\n")
            (self.directory / name).chmod(0o755)
        for command in self.commands():
            found = re.search(r"\nUsage: .*\n\nExamples:\n((?:  .*\n)+)", self.help(*command, "-h"))
            self.assertTrue(found, command)
            for example in found[1].splitlines():
                with self.subTest(example):
                    self.run_example(example.split("  #")[0].strip().replace("postgres://app@db/shop", url))

    def run_example(self, line):
        env = {"PATH": f"{PROGRAMS}{os.pathsep}{os.environ['PATH']}"}
        if not re.match("kvwatch (tail|run|serve)", line) or "--once" in line:
            if line.startswith(("kvwatch remove", "kvwatch migrate")):
                # An earlier example has chosen columns.
                self.kvwatch("remove", "app.db", "--forget-columns")
                self.kvwatch("install", "app.db", "--table", "todos")
            process = self.start("bash", "-ec", line, env=env)
            self.assertEqual(process.wait(), 0, process.messages)
            return
        is_server = line.startswith("kvwatch serve")
        process = self.start("bash", "-c", f"exec {line} --listen {free_port()}" if is_server else f"exec {line}", env=env)
        if is_server:
            self.assertIn("listening", process.line())
        elif "sync.sh" in line and "--position" not in line:
            self.assertEqual(process.line(), "ran\n")
        elif "open.jsonl" in line:
            output = self.directory / "open.jsonl"
            eventually(lambda: output.exists() and "todos/1" in output.read_text())
        else:
            process.says("watching")
        self.assertEqual(process.terminate(), 0, process.messages)
