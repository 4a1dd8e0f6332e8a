"""What people type either works, or gets a message with the right spelling."""

import contextlib

from processes import CommandTest, free_port


class TypedTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.enterContext(contextlib.chdir(self.directory))
        self.copy(self.file, "app.db")

    def test_sources_get_their_spelling_and_keep_secrets(self):
        nobody = f"127.0.0.1:{free_port()}"
        for source, advice in [
            *[(it, "path alone: app.db\n") for it in [
                "sqlite:///app.db", "sqlite://app.db", "SQLite3:app.db", "jdbc:sqlite:app.db", "app.db?_auth_pass=secret",
                "sqlite+pysqlcipher://:secret@app.db", "Data Source=app.db;Version=3", '"app.db"', "app.db ",
            ]],
            ("file:./app.db?key=secret", "path alone: ./app.db\n"),
            *[(f"{it}{self.directory}/app.db", f"path alone: {self.directory}/app.db\n") for it in ["file://", "sqlite://", "sqlite:///"]],
            ("sqlite::memory:", "in memory"),
            ("~/app.db", "$HOME"),
            *[(it, f"etcd://{nobody} for etcd, http://{nobody} ") for it in [nobody, f"{nobody}/secret", f"//{nobody}/secret"]],
            *[(it, "etcd://HOST:PORT") for it in [
                f"ann:secret@{nobody}", "localhost/secret", "kv.test/secret", f"http:/{nobody}/secret", f"http//{nobody}/secret",
                "server=db pwd=secret", f"ann:secret@{nobody}/?next=http://a", f"redis://ann:secret@{nobody}/secret",
            ]],
            (f"'http://{nobody}/secret'", "quotes"),
            (f"http://{nobody}/secret", nobody),
            (f"etcd://{nobody}?password=secret", "has no effect"),
            ("data/app.db", "data/app.db does not exist"),
        ]:
            with self.subTest(source):
                message = self.kvwatch("tail", source, status=1)
                self.assertIn(advice, message)
                self.assertNotIn("secret", message)

    def test_misplaced_urls_are_not_repeated(self):
        url = f"http://ann:secret@127.0.0.1:{free_port()}/secret"
        for status, *arguments in [(2, url), (2, "tail", "app.db", url), (2, "run", "app.db", "--settle", url), (1, "status", url)]:
            self.assertNotIn("secret", self.kvwatch(*arguments, status=status))

    def test_doubtful_flags_work_with_a_warning(self):
        self.kvwatch("install", "app.db", "--table", "settings")
        self.set("*", 1)
        self.assertIn('"key":"settings/*"', self.kvwatch("tail", self.file, "--once", "--prefix", "settings/*"))
        for flag, value, advice, status in [
            *[("--prefix", it, "write --prefix settings/\n", 0) for it in ["settings/*", "settings/%", "settings/.*"]],
            ("--prefix", "settings/a,users/", "--prefix settings/a --prefix users/\n", 0),
            ("--prefix", "settings/ ", "mean --prefix settings/\n", 0),
            ("--prefix", "^settings/", "write --prefix settings/\n", 1),
            ("--table", "settings, users", "--table settings --table users\n", 1),
            ("--table", "settings/*", "write --table settings\n", 1),
            ("--table", "settings/port", "write --prefix settings/port\n", 1),
            ("--table", '"settings"', "mean --table settings\n", 1),
            ("--position", "42", "takes a file", 0),
            ("--position", "~/position", "$HOME", 1),
        ]:
            with self.subTest(value):
                self.assertIn(advice, self.kvwatch("tail", "app.db", "--once", flag, value, status=status))
        self.assertNotIn("warning", self.kvwatch("tail", "app.db", "--once", "--prefix", "settings/7,a%2Cb", "--table", "users"))

    def test_run_explains_its_command_and_its_times(self):
        (self.directory / "reload.sh").touch()
        for status, advice, *arguments in [
            (2, "after --", "./reload.sh"),
            (2, "<COMMAND>"),
            (2, "500ms or 500s", "--settle", "500", "--", "true"),
            (1, "write ./reload.sh", "--", "reload.sh"),
            (1, "chmod +x ./reload.sh", "--", "./reload.sh"),
            (1, "cannot find", "--", "./relaod.sh"),
            (1, "sh -c", "--", "true --password secret"),
        ]:
            with self.subTest(arguments):
                message = self.kvwatch("run", "app.db", "--table", "settings", *arguments, status=status)
                self.assertIn(advice, message)
                self.assertNotIn("secret", message)
