"""The optional lines of `kvwatch tail`, and the ways in which it ends."""

import json
import os
import select
import subprocess

from processes import KVWATCH, LIMIT, CommandTest


class TailTest(CommandTest):
    def once(self, *arguments):
        """Returns the lines of `tail --once`. Like many readers, it ends a line at every line break of Unicode."""
        done = subprocess.run([KVWATCH, "tail", "--once", *arguments], capture_output=True, timeout=LIMIT, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return [it for it in map(json.loads, done.stdout.decode().splitlines()) if it["type"] != "start"]

    def test_once_prints_the_state_without_line_breaks(self):
        text = "a\x85ë\u2028\\\u2029"
        self.set(text, text)
        url = self.serve(self.file, "--table", "settings").url
        for source in [self.file, url]:
            reset, state, ready = self.once(source, "--table", "settings")
            self.assertEqual((reset["type"], ready["type"]), ("reset", "ready"))
            self.assertEqual((state["key"], state["row"]), (f"settings/{text}", {"name": text, "value": text}))

    def test_once_prints_the_backlog_with_commits_and_previous_rows(self):
        self.kvwatch("install", self.file, "--table", "settings", "--table", "users")
        url = self.serve(self.file, "--table", "settings").url
        follower = self.tail(url)
        lines = [
            [source, "--table", "settings", "--prev", "--commits", "--position", self.directory / name]
            for name, source in [("file", self.file), ("url", url)]
        ]
        self.assertEqual([[it["type"] for it in self.once(*line)] for line in lines], [[], ["reset"]])
        self.sql("INSERT INTO settings VALUES('a', 1), ('b', 2)")
        self.sql("UPDATE settings SET value = 3 WHERE name = 'a'")
        self.sql("DELETE FROM settings WHERE name = 'b'")
        self.sql("INSERT INTO users(id) VALUES(1)")
        while follower.json("type") != ("delete",):
            pass
        for line in lines:
            changes = self.once(*line)
            self.assertEqual([(it["type"], it["prev"]["value"]) for it in changes if "prev" in it], [("put", 1), ("delete", 2)])
            # SQLite's log may give several transactions one revision.
            for change, following in zip(changes, [*changes[1:], {"revision": None}]):
                self.assertEqual(change["type"] == "commit", change["revision"] != following["revision"], changes)
            self.assertEqual(self.once(*line), [])

    def test_once_prints_the_backlog_of_etcd(self):
        port, etcdctl = self.etcd()
        line = [f"etcd://127.0.0.1:{port}", "--prefix", "app/", "--prev", "--position", self.directory / "position"]
        self.assertEqual([it["type"] for it in self.once(*line)], ["reset"])
        for words in [("put", "app/a", "1"), ("put", "app/a", b"\xff"), ("del", "app/a"), ("put", "other", "1")]:
            etcdctl(*words)
        previous = [{name: it[name] for name in it if "prev" in name} for it in self.once(*line)]
        self.assertEqual(previous, [{"prev": None}, {"prev": "1"}, {"prev64": "/w=="}])

    def test_a_reader_that_leaves_ends_a_quiet_tail(self):
        self.kvwatch("install", self.file, "--table", "settings")
        line = [self.file, "--position", self.directory / "position"]
        pipe = self.start("bash", "-c", 'set -o pipefail; timeout 100 "$@" | head -2', "bash", KVWATCH, "tail", *line)
        pipe.says("watching")
        self.set("a", 1)
        self.assertEqual(pipe.wait(), 0)
        self.set("b", 1)
        self.assertEqual([it["key"] for it in self.once(*line)], ["settings/b"])

    def test_reader_that_fails_moves_no_position(self):
        self.kvwatch("install", self.file, "--table", "settings")
        line = [self.file, "--position", self.directory / "position"]
        self.once(*line)
        self.sql("WITH RECURSIVE n(i) AS (VALUES(1) UNION SELECT i + 1 FROM n WHERE i < 100) INSERT INTO settings SELECT i, i FROM n")
        for flags in [[], ["--once"]]:
            reader, writer = os.pipe()
            tail = self.start(KVWATCH, "tail", *line, *flags, stdout=writer)
            os.close(writer)
            with open(reader, "rb", buffering=0) as pipe:
                self.assertEqual(json.loads(pipe.readline()), {"type": "start"})
                self.assertTrue(select.select([pipe], [], [], LIMIT)[0])
            self.assertEqual(tail.wait(), 0)
        self.assertEqual(len(self.once(*line)), 100)

    def test_once_waits_for_a_late_reader(self):
        self.kvwatch("install", self.file, "--table", "settings")
        line = [self.file, "--position", self.directory / "position"]
        self.once(*line)
        self.set("a", 1)
        for is_failing in [True, False]:
            reader, writer = os.pipe()
            tail = self.start(KVWATCH, "tail", "--once", *line, stdout=writer)
            os.close(writer)
            with open(reader, "rb") as pipe:
                tail.says("waiting, because the reader")
                if not is_failing:
                    self.assertIn(b"settings/a", pipe.read())
            self.assertEqual(tail.wait(), 0)
        self.assertEqual(self.once(*line), [])

    def test_once_fails_behind_a_stale_server(self):
        self.kvwatch("install", self.file, "--table", "settings")
        self.set("a", 1)
        url = self.serve(self.file, "--table", "settings").url
        line = [url, "--position", self.directory / "position"]
        self.once(*line)
        self.sql("DROP TABLE settings")
        for arguments in [[url], line]:
            said = self.kvwatch("tail", "--once", *arguments, status=1)
            self.assertEqual(("cannot catch up" in said, "settings/a" in said), (True, False), said)

    def test_bash_completes_flags(self):
        script = 'source <("$0" completions bash); COMP_WORDS=(kvwatch run --set); COMP_CWORD=2; _kvwatch kvwatch --set run; echo $COMPREPLY'
        self.assertEqual(self.start("bash", "-c", script, KVWATCH).line(), "--settle\n")
