"""Each user gets their own rows: `--key`, `--where` and `--jwt-key-file`.

HISTORIES=n runs more random histories, and SEED=n chooses the first.
"""

# Each closure in a loop is called before the next round.
# ruff: noqa: B023

import json
import os
import random
import re
import subprocess
import time

import httpx
import psycopg
from browser import browser
from cluster import Cluster
from processes import KVWATCH, LIMIT, eventually
from users import SECRET, UsersTest, bearer, claims_of, sign

FIRST_SEED = int(os.environ.get("SEED", "0"))
SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("HISTORIES", "1")))
# Each number is a prefix of the next.
USERS = [1, 10, 100]


class SqliteTest(UsersTest):
    def write_randomly(self, numbers, step):
        """Commits some writes. A title names its owner, except for drafts, which their transaction overwrites."""
        statements = []
        for _ in range(numbers.randint(1, 3)):
            id, user = numbers.randrange(12), numbers.choice(USERS)
            title = f"<{user}> {step}"
            statements += numbers.choice([
                [self.upsert(id, user, title)],
                [self.upsert(id, numbers.choice(USERS), "<draft>"), self.upsert(id, user, title)],
                [f"UPDATE todos SET user_id = {user}, title = '{title}' WHERE id = {id}"],
                [f"UPDATE todos SET user_id = {user}, title = '{title}' WHERE user_id = {numbers.choice(USERS)}"],
                [f"UPDATE todos SET user_id = NULL, title = '<nobody>' WHERE id = {id}"],
                [f"DELETE FROM todos WHERE id = {id + 12}", f"UPDATE todos SET id = id + 12 WHERE id = {id}"],
                [f"DELETE FROM todos WHERE id IN ({id}, {id + 12})"],
            ])
        self.commit(*statements)

    def test_no_foreign_row_reaches_a_client(self):
        token = self.directory / "token"
        token.write_text("operator")
        server = self.serve_users("--token-file", token)
        relay = self.serve(server.url, "--table", "todos", "--jwt-key-file", self.secret, env={"KVWATCH_TOKEN": "operator"})
        def through_relay(user):
            return {"exp": time.time() + 3600, "kvwatch": {"prefixes": [f"todos/{user},"]}}
        clients = [(it, self.follow(server.url, lambda it=it: sign(claims_of(it, lifetime=2)))) for it in USERS]
        clients += [(it, self.follow(relay.url, lambda it=it: sign(through_relay(it)))) for it in USERS]

        def compare(mark):
            self.commit(*[self.upsert(100 + it, it, f"<{it}> {mark}") for it in USERS])
            for user, client in clients:
                expected = self.rows_of(user)
                eventually(lambda: client.rows == expected, lambda: (user, client.rows, expected))

        for seed in SEEDS:
            numbers, bookmarks = random.Random(seed), []
            for step in range(60):
                self.write_randomly(numbers, step)
                if step == 20:
                    server.kill()
                elif step == 25:
                    server = self.serve_users("--token-file", token)
                elif step % 10 == 9:
                    compare(f"step {step} of {seed}")
                    bookmarks.append(clients[0][1].after)
            compare(f"last of {seed}")
            # Each user replays the history since the restart, from the first user's bookmark.
            replays = [(it, self.follow(server.url, lambda it=it: sign(claims_of(it)), bookmarks[-3])) for it in USERS]
            for _, replay in replays:
                eventually(lambda: f"last of {seed}" in "".join(replay.received), lambda: replay.received)
                self.assertNotIn("event: state", replay.received)
                replay.stop()
            for user, client in clients + replays:
                text = "\n".join(client.received)
                found = [set(re.findall(it, text)) for it in [r"<(\w+)>", r"todos/(\w*)", r'user_id\\":(\w+)']]
                self.assertEqual(found, [{str(user)}] * 3, f"seed {seed}")
            self.assertTrue(any('"prev":"{' in line for _, client in clients for line in client.received))


class ReadOnlyTest(SqliteTest):
    def create(self):
        self.sql("CREATE TABLE todos(id INTEGER PRIMARY KEY, user_id integer, title text)")
        return self.file


class PostgresTest(SqliteTest):
    def create(self):
        self.url = self.enterContext(Cluster("wal_level = logical")).url()
        self.commit("CREATE TABLE todos(id serial PRIMARY KEY, user_id integer, title text)")
        self.kvwatch("install", self.url, "--table", "todos")
        return self.url

    def database(self):
        return psycopg.connect(self.url)

    def upsert(self, id, user, title):
        return f"INSERT INTO todos VALUES({id}, {user}, '{title}') ON CONFLICT (id) DO UPDATE SET user_id = {user}, title = '{title}'"


class TokenTest(UsersTest):
    def setUp(self):
        super().setUp()
        self.commit(self.upsert(1, 1, "mine"), self.upsert(2, 10, "theirs"))
        self.client = self.enterContext(httpx.Client(timeout=LIMIT, base_url=f"http://127.0.0.1:{self.port}"))

    def ask(self, token, path="/v1/watch", **query):
        """Returns the status, and the keys of the state or else the message."""
        with self.client.stream("GET", path, params={"state": "true", **query}, headers=bearer(token)) as response:
            if response.status_code != 200 or path != "/v1/watch":
                return response.status_code, response.read().decode()
            keys = []
            for line in response.iter_lines():
                keys += re.findall(r'"key":"([^"]*)"', line)
                if line == "event: ready":
                    return 200, keys

    def test_bad_tokens_get_a_remedy_and_no_key(self):
        self.serve_users()
        valid = claims_of(1)
        for status, remedy, token in [
            (401, "not a signed JWT", "word"),
            (401, "not a signed JWT", sign(valid, lambda _: b"", "none")),
            (401, "fits no key", sign(valid, SECRET + "\n")),
            (401, "fits no key", sign(valid, algorithm="HS512")),
            (401, "has expired", sign(claims_of(1, lifetime=-1))),
            (401, "needs an expiry", sign({"kvwatch": valid["kvwatch"]})),
            (401, "seconds", sign(valid | {"exp": time.time() * 1000})),
            (401, "not valid yet", sign(valid | {"nbf": int(time.time()) + 3600})),
            (401, "`aud`", sign(valid | {"aud": "shop"})),
            (401, "`aud`", sign(valid | {"aud": ["shop", None]})),
            (401, "`nbf`", sign(valid | {"nbf": "9999999999"})),
            (403, "grants nothing", sign({"exp": valid["exp"]})),
            *[(403, "grants nothing", sign(valid | {"kvwatch": it})) for it in [{}, {"prefixes": []}, {"prefixes": ["users/"]}]],
            (403, "end it with a comma", sign(valid | {"kvwatch": {"prefixes": ["todos/1"]}})),
            (403, "user_id", sign(valid | {"kvwatch": {"rows": [{"table": "todos", "where": {"id": 1}}]}})),
            (403, "other types", sign(claims_of(1.5))),
        ]:
            answer = self.ask(token)
            self.assertEqual((answer[0], remedy in answer[1], "10" in answer[1]), (status, True, False), answer)

    def test_requests_stay_within_their_token(self):
        self.serve_users()
        token, rows = sign(claims_of(1)), lambda user: json.dumps({"table": "todos", "where": {"user_id": user}})
        for query in [{}, {"rows": rows(1)}, {"prefix": "todos/1,"}]:
            self.assertEqual(self.ask(token, **query), (200, ["todos/1,1"]))
        others = [{"prefix": "todos/1"}, {"prefix": ""}, {"key": "todos/10,2"}, {"rows": rows(1), "prefix": "todos/"}]
        answers = {self.ask(token, **it) for it in [*others, *[{"rows": rows(it)} for it in [10, "10", 11, "11"]]]}
        self.assertEqual([status for status, _ in answers], [403])
        self.assertEqual(self.ask(token, rows="{}")[0], 400)

    def test_only_the_operator_gets_page_and_metrics(self):
        everything, token = sign(claims_of(1) | {"kvwatch": {"prefixes": ["todos/"]}}), self.directory / "token"
        token.write_text("operator")
        server = self.serve_users()
        self.assertEqual(self.ask(everything), (200, ["todos/1,1", "todos/10,2"]))
        for path in ["/", "/events", "/metrics"]:
            self.assertIn("--token-file", self.ask(everything, path)[1])
        server.kill()
        self.serve_users("--token-file", token)
        self.assertEqual([self.ask(everything, it)[0] for it in ["/", "/events", "/metrics"]], [401] * 3)
        self.assertEqual([self.ask("operator", it)[0] for it in ["/", "/metrics", "/v1/watch"]], [200] * 3)

    def test_expiry_and_removed_keys_end_streams(self):
        server, new = self.serve_users(), SECRET[::-1]

        def write(*secrets):
            (self.directory / "next").write_text("\n".join(secrets))
            (self.directory / "next").replace(self.secret)

        short = self.follow(server.url, lambda: sign(claims_of(1, lifetime=1)))
        eventually(lambda: "expired" in short.ends)
        short.stop()
        old = self.follow(server.url, lambda: sign(claims_of(1)))
        eventually(lambda: old.rows)
        write(new, SECRET)
        self.assertEqual(self.ask(sign(claims_of(1), new))[0], 200)
        kept = self.follow(server.url, lambda: sign(claims_of(1), new))
        self.commit(self.upsert(3, 1, "both keys"))
        eventually(lambda: len(old.rows) == len(kept.rows) == 2)
        self.assertEqual(old.ends, [])
        write(new)
        eventually(lambda: old.ends == ["expired"])
        self.commit(self.upsert(4, 1, "the new key"))
        eventually(lambda: len(kept.rows) == 3)
        self.assertEqual((len(old.rows), kept.ends, self.ask(sign(claims_of(1)))[0]), (2, [], 401))
        self.secret.unlink()
        eventually(lambda: kept.ends == ["expired"])
        self.assertEqual(self.ask(sign(claims_of(1), new))[0], 503)
        self.assertEqual(self.client.get("/readyz").status_code, 503)

    def test_public_keys_fix_their_algorithm(self):
        def openssl(*line, input=None):
            return subprocess.run(["openssl", *line], input=input, capture_output=True, check=True).stdout
        message, tokens, public = self.directory / "message", [], b""
        for algorithm, kind in [("RS256", ["RSA"]), ("ES256", ["EC", "-pkeyopt", "ec_paramgen_curve:P-256"]), ("EdDSA", ["ED25519"])]:
            private = self.directory / algorithm
            private.write_bytes(openssl("genpkey", "-algorithm", *kind))
            public += openssl("pkey", "-pubout", "-in", private)

            def signer(data):
                message.write_bytes(data)
                digest = [] if algorithm == "EdDSA" else ["-digest", "sha256"]
                signature = openssl("pkeyutl", "-sign", "-rawin", "-in", message, "-inkey", private, *digest)
                if algorithm != "ES256":
                    return signature
                numbers = re.findall(rb"INTEGER +:(\w+)", openssl("asn1parse", "-inform", "DER", input=signature))
                return b"".join(int(it, 16).to_bytes(32) for it in numbers)

            tokens.append(sign(claims_of(1), signer, algorithm))
        self.assertIn("-pubout", self.kvwatch("serve", self.file, "--table", "todos", "--listen", 0, "--jwt-key-file", private, status=1))
        self.secret.write_bytes(public)
        self.serve_users()
        self.assertEqual([self.ask(it) for it in tokens], [(200, ["todos/1,1"])] * 3)
        for text in [public.decode(), public.decode().strip(), public.decode().splitlines()[1]]:
            self.assertEqual(self.ask(sign(claims_of(1), text))[0], 401)

    def test_a_restore_replaces_each_users_rows(self):
        server, backup = self.serve_users(), self.directory / "backup"
        client = self.follow(server.url, lambda: sign(claims_of(1)))
        self.copy(self.file, backup)
        self.commit("UPDATE todos SET user_id = 11 - user_id")
        eventually(lambda: list(client.rows) == ["todos/1,2"])
        self.copy(backup, self.file)
        eventually(lambda: list(client.rows) == ["todos/1,1"], lambda: server.messages)

    def test_a_lost_column_ends_the_server(self):
        server = self.serve_users()
        self.commit("ALTER TABLE todos RENAME user_id TO owner")
        server.says("no column `user_id`")
        self.assertEqual(server.wait(), 1)


class FlagTest(UsersTest):
    def test_tail_follows_rows_that_enter_and_leave(self):
        self.commit(self.upsert(1, 1, "mine"), self.upsert(2, 10, "theirs"))
        flags = [["--where", "user_id=1"], ["--table", "todos", "--where", "todos.USER_ID = 1"], ["--prefix", "TODOS/1,"]]
        tails = [self.tail(self.file, "--key", "Todos=user_id", "--state", *it) for it in flags]
        self.commit("UPDATE todos SET user_id = 11 - user_id")
        for tail in tails:
            self.assertEqual([tail.json("type", "key") for _ in range(5)], [
                ("reset", None), ("state", "todos/1,1"), ("ready", None), ("delete", "todos/1,1"), ("put", "todos/1,2"),
            ])

    def test_run_gets_a_reset_after_its_restart(self):
        flags = ["--key", "todos=user_id", "--where", "user_id=1", "--position", self.directory / "position"]
        first = self.start(KVWATCH, "run", self.file, *flags, "--", "cat")
        self.assertEqual(first.json("type"), ("reset",))
        self.commit(self.upsert(1, 10, "theirs"), self.upsert(2, 1, "mine"))
        self.assertEqual(first.json("type", "key"), ("put", "todos/1,2"))
        first.terminate()
        second = self.start(KVWATCH, "run", self.file, *flags, "--", "cat")
        self.assertEqual(second.json("type"), ("reset",))
        second.terminate()

    def test_mistakes_get_the_right_spelling(self):
        self.commit(self.upsert(1, 1, "mine"))
        key = ["--key", "todos=user_id"]
        for status, remedy, *flags in [
            (2, "--key todos=user_id", "--key", "todos.user_id"),
            (1, "choose among id, user_id, title", "--key", "todos=user"),
            (1, "no table `todo`", "--key", "todo=user_id"),
            (1, "twice", *key, "--key", "TODOS=id"),
            (1, "--where user_id=1", *key, "--prefix", "todos/1"),
            (1, "--where user_id=VALUE", "--key", "todos=user_id,title", "--where", "title=a"),
            (1, "openssl rand", *key, "--jwt-key-file", self.directory / "missing"),
        ]:
            self.assertIn(remedy, self.kvwatch("serve", self.file, "--listen", 0, *flags, status=status))
        server = self.serve(self.file, *key, "--allow-host", "a.example,b.example")
        server.says(r"(?s)repeat the flag for each whole name.*add --jwt-key-file")

    def test_the_page_shows_source_columns_and_changes(self):
        self.commit(*[self.upsert(id, 1, f'"é" {id}') for id in [10, 9, 2**53 + 1]])
        self.addCleanup(browser().get, "about:blank")
        browser().get(self.serve(self.file, "--key", "todos=user_id").url)
        def texts(selector):
            return browser().execute_script("return [...document.querySelectorAll(arguments[0])].map((it) => it.textContent)", selector)
        def cells():
            return texts("#rows .row:not([hidden]) .columns > *")
        def expected(*ids):
            return [it for id in ids for it in [str(id), "1", f'"é" {id}']]
        eventually(lambda: cells() == expected(9, 10, 2**53 + 1), cells)
        self.assertEqual(texts("#source, #names .columns > *"), ["my app.db", "id", "user_id", "title"])
        self.commit(self.upsert(11, 1, '"é" 11'))
        eventually(lambda: cells() == expected(9, 10, 11, 2**53 + 1), cells)
        self.commit("DELETE FROM todos WHERE id = 9")
        eventually(lambda: texts("#recent div")[:3] == ["todos/1,9", "deleted", "todos/1,11"], lambda: texts("#recent div"))
        keys = browser().execute_async_script("""
            import("./v1/kvwatch.js").then(async ({ LiveMap }) => {
              const map = new LiveMap(".", { table: "todos", where: { user_id: 1 } });
              await map.ready;
              arguments[0]([...map].map(([key]) => key));
            })""")
        self.assertEqual(keys, [f"todos/1,{id}" for id in [10, 11, 2**53 + 1]])
