"""Several instances of `serve`: the barrier, states by digests, column types, gzip and load balancers."""

import contextlib
import http.client
import json
import random
import re
import struct
import time
import zlib

import httpx
import teams
from cluster import Cluster
from link import Link
from manual.pages import example
from maps import MapError, Maps
from processes import KVWATCH, LIMIT, eventually, free_port, is_listening
from teams import RULES, Stream, token
from users import bearer, encode

TASK = "tasks/1,1"
JOIN = "INSERT INTO members(id, user_id, project_id, tag) VALUES(3, 7, 2, 'joined')"
LEAVE = "DELETE FROM members WHERE id = 1"


def ann():
    return token(sub="7")


def have(mean, digests):
    """The parameter `_have`, with a salt of zeros."""
    return encode(struct.pack(f"<16xI{len(digests)}Q", mean, *digests)).decode()


def row_hash(key, value):
    """SipHash-2-4 with a key of zeros. It shares no code with the server or the module."""
    message = struct.pack("<I", len(key.encode())) + key.encode() + value.encode()
    message += bytes(7 - len(message) % 8) + bytes([len(message) % 256])
    state = list(struct.unpack(">4Q", b"somepseudorandomlygeneratedbytes"))

    def rotate(word, bits):
        return (word << bits | word >> (64 - bits)) % 2**64

    def mix(rounds):
        for total, other, bits, turn in [(0, 1, 13, 32), (2, 3, 16, 0), (0, 3, 21, 0), (2, 1, 17, 32)] * rounds:
            state[total] = (state[total] + state[other]) % 2**64
            state[other] = rotate(state[other], bits) ^ state[total]
            state[total] = rotate(state[total], turn)

    for (word,) in struct.iter_unpack("<Q", message):
        state[3] ^= word
        mix(2)
        state[0] ^= word
    state[2] ^= 0xFF
    mix(4)
    return state[0] ^ state[1] ^ state[2] ^ state[3]


class Instances(teams.SqliteTeams):
    """Ann is user 7, in project 1. User 8 is in project 2."""

    def setUp(self):
        super().setUp()
        self.maps = None
        self.commit(
            "INSERT INTO members(id, user_id, project_id) VALUES(1, 7, 1), (2, 8, 2)",
            "INSERT INTO people(id, tag) VALUES(7, 'Ann'), (8, 'foreign'), (9, 'Cy')",
            "INSERT INTO tasks VALUES(1, 1, 'milk'), (2, 2, 'foreign')",
        )

    def add_tasks(self, count):
        numbers = random.Random(1)
        words = ["review", "the", "invoice", "before", "Monday", "deploy", "fix", "login", "page", "customer"]
        rows = [f"({100 + nth}, 1, '{' '.join(numbers.choices(words, k=28))}')" for nth in range(count)]
        self.commit(f"INSERT INTO tasks VALUES{','.join(rows)}")

    def retag(self, tag):
        self.commit(f"UPDATE tasks SET tag = '{tag}' WHERE id = 1")

    def instance(self, *flags, source=None, **options):
        return self.serve(source or self.source, *self.flags(RULES)[1:], *flags, **options)

    def tab(self, url, **options):
        self.maps = self.maps or self.enterContext(Maps())
        return self.maps.open(url, **{"token": ann(), **options})

    def request(self, url, user=None, **query):
        return self.enterContext(contextlib.closing(Stream(url, user or ann(), **query)))

    def assert_current(self, tab, url, **options):
        self.assertEqual(tab.call("rows"), self.tab(url, **options).call("rows"))


class EverySource:
    def test_sync_resolves_with_the_write(self):
        urls = [self.instance().url, self.instance().url]
        self.add_tasks(30)
        tab = self.tab(urls[0])
        for nth in range(4):
            self.retag(nth)
            if nth == 2:
                tab.move(urls[1])
            self.assertEqual(tab.sync(TASK), str(nth))
        self.commit("UPDATE tasks SET tag = 'hidden' WHERE id = 2")
        self.assertIsNone(tab.sync("tasks/2,2"))
        self.commit(JOIN)
        self.assertEqual(tab.sync("tasks/2,2"), "hidden")
        self.commit(LEAVE)
        self.assertIsNone(tab.sync(TASK))

    def test_sync_resolves_after_an_unserved_write(self):
        tab = self.tab(self.serve(self.source, "--table", "tasks").url)
        self.retag("tea")
        self.commit(JOIN)
        self.assertEqual(tab.sync("tasks/1"), "tea")

    def test_types_name_only_served_columns(self):
        url = self.instance().url
        types = self.request(url, _types="").next()[1]["types"]
        self.assertEqual(types["tables"]["people"], {"id": "integer", "tag": "text"})
        self.assertEqual(set(types["tables"]["teammates"]), {"id", "user_id", "project_id", "tag"})
        self.assertNotIn("types", self.request(url, _types=types["tag"]).next()[1])
        self.assertNotIn("types", self.request(url).next()[1])

    def test_types_follow_a_migration(self):
        tab = self.tab(self.instance().url, typed=True)
        self.commit("ALTER TABLE tasks ADD COLUMN meta jsonb")
        self.install("tasks")
        self.commit("UPDATE tasks SET meta = '[7]'")
        self.assertEqual(eventually(lambda: (tab.call("get", TASK) or {}).get("meta"), tab.report), [7])


class CheapStates:
    def test_a_new_teammate_costs_two_percent(self):
        self.add_tasks(6000)
        url = self.instance().url
        tab = self.tab(url)
        whole = self.maps.traffic()
        self.commit("INSERT INTO members(id, user_id, project_id) VALUES(3, 9, 1)")
        tab.wait_for("people/9,9", "Cy")
        self.assertLess(self.maps.traffic() - whole, whole * 0.02)
        self.assert_current(tab, url)

    def test_a_move_costs_two_percent(self):
        # The length of a changed run is random, so the state must be far larger than any likely run.
        self.add_tasks(6000)
        first = self.instance()
        tab = self.tab(first.url)
        whole = self.maps.traffic()
        first.kill()
        self.retag("tea")
        url = self.instance().url
        tab.move(url)
        tab.wait_for(TASK, "tea")
        moved = self.maps.traffic()
        self.assertLess(moved - whole, whole * 0.02)
        states = tab.report()["states"]
        tab.sync()
        self.assertEqual(tab.report()["states"], states)
        self.assertLess(self.maps.traffic() - moved, 2000)
        self.assert_current(tab, url)


class EveryPostgres:
    def link(self):
        link = Link(f"127.0.0.1:{self.cluster.port}")
        self.addCleanup(link.stop)
        return link, f"postgres://postgres@{link.address}/postgres"

    def test_a_late_instance_never_returns_a_team(self):
        self.commit(*[f"INSERT INTO clock VALUES({id}, '{'x' * 500}')" for id in range(10)])
        link, source = self.link()
        prompt, late = self.instance(), self.instance("--stale-after", "2s", source=source)
        # One map sends digests, and the other has no rows left.
        tabs = [self.tab(prompt.url, records=True), self.tab(prompt.url, records=True, table="tasks")]
        link.flowing.clear()
        self.commit(LEAVE)
        for tab in tabs:
            tab.wait_for(TASK, None)
            tab.move(late.url)
        # A client without rows does not wait.
        self.tab(late.url).wait_for(TASK, "milk")
        for tab in tabs:
            eventually(lambda tab=tab: "behind" in tab.report()["error"] or tab.call("get", TASK), tab.report)
        link.flowing.set()
        self.commit(JOIN)
        for tab in tabs:
            tab.wait_for("tasks/2,2", "foreign")
            has_team = [TASK in rows for rows in tab.call("history")]
            self.assertEqual(has_team, sorted(has_team, reverse=True))

    def test_sync_includes_asynchronous_commits(self):
        tab = self.tab(self.instance().url)
        self.database.execute("SET synchronous_commit = off")
        for nth in range(3):
            self.retag(nth)
            self.assertEqual(tab.sync(TASK), str(nth))

    def test_a_thousand_callers_share_their_queries(self):
        link, source = self.link()
        url = self.instance("--alias=news=clock", "--public=news", source=source).url
        before, start, synced = len(link.requests), time.monotonic(), 0
        for wave in range(5):
            # The database responds only once all callers of a wave wait, however slowly they arrive.
            link.flowing.clear()
            callers = [http.client.HTTPConnection(url.removeprefix("http://"), timeout=LIMIT) for _ in range(200)]
            for nth, caller in enumerate(callers):
                # Every other caller is a visitor.
                login = bearer(token(sub=str(wave * 200 + nth))) if nth % 2 else {}
                caller.request("GET", "/v1/watch?_sync=true", headers=login)
            self.request(url).until("ready")
            link.flowing.set()
            for caller in callers:
                with contextlib.closing(caller):
                    data = next(line for line in caller.getresponse() if line.startswith(b"data:"))
                self.assertRegex(data, b'"synced":true|"behind"')
                synced += b"synced" in data
        queries = len(link.requests) - before
        self.assertGreater(synced, 0)
        # An idle instance sends queries too.
        self.assertLess(queries, self.QUERIES_FOR_CALLERS + 3 * (time.monotonic() - start))
        print(f"{queries} queries in {time.monotonic() - start:.1f} s")


class WithoutInstall:
    def install(self, *tables):
        pass


class Restores:
    def test_maps_show_a_restored_database(self):
        self.add_tasks(30)
        url = self.instance().url
        tab = self.tab(url)
        self.copy(self.file, self.directory / "backup")
        self.commit(JOIN)
        self.retag("tea")
        tab.wait_for(TASK, "tea")
        self.copy(self.directory / "backup", self.file)
        self.assertEqual(tab.sync(TASK), "milk")
        self.assertIsNone(tab.call("get", "tasks/2,2"))
        self.assert_current(tab, url)


class TriggersTest(EverySource, CheapStates, Restores, Instances):
    pass


class ReadOnlyTest(EverySource, Restores, WithoutInstall, Instances):
    pass


class PollingTest(EverySource, EveryPostgres, WithoutInstall, Instances, teams.PostgresTeams):
    QUERIES_FOR_CALLERS = 5

    def test_sync_rejects_on_a_standby(self):
        self.add_tasks(30)
        standby = self.enterContext(Cluster(standby_of=self.cluster))
        tab = self.tab(self.instance().url)
        tab.move(self.instance(source=standby.url()).url)
        self.assertRaisesRegex(MapError, "standby", tab.sync)
        self.retag("tea")
        tab.wait_for(TASK, "tea")


class SlotTest(EverySource, EveryPostgres, CheapStates, Instances, teams.PostgresTeams):
    QUERIES_FOR_CALLERS = 100

    def test_sync_passes_the_header_of_a_segment(self):
        tab = self.tab(self.instance().url)
        self.retag("tea")
        # The insert position is then beyond the end of the last record.
        self.database.execute("SELECT pg_switch_wal()")
        self.assertEqual(tab.sync(TASK), "tea")

    def test_the_barrier_flushes_the_log_itself(self):
        url = self.instance().url
        self.addCleanup(self.database.execute, "SELECT pg_reload_conf()")
        self.addCleanup(self.database.execute, "ALTER SYSTEM RESET wal_writer_delay")
        for statement in ["ALTER SYSTEM SET wal_writer_delay = '10s'", "SELECT pg_reload_conf()", "SET synchronous_commit = off"]:
            self.database.execute(statement)
        for nth in range(3):
            self.retag(nth)
            greeting = self.request(url, _sync="true").next()[1]
            self.assertTrue(greeting.get("synced"), greeting)

    def test_clients_pass_a_loading_instance(self):
        link, source = self.link()
        link.flowing.clear()
        ready, port = self.instance(), free_port()
        loading = self.start(KVWATCH, "serve", source, *self.flags(RULES)[1:], "--listen", port)
        eventually(lambda: is_listening(port))
        with httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=LIMIT) as client:
            self.assertEqual([client.get(path).status_code for path in ["/livez", "/readyz", "/v1/watch"]], [200, 503, 503])
        # Without affinity, one of two requests tries the loading instance first.
        url = self.nginx_with(guide(f"127.0.0.1:{port}", ready.url).replace("hash ", "# "))
        self.assertEqual([self.request(url, post=True).status for _ in range(2)], [200, 200])
        link.cut()
        self.assertEqual(loading.wait(), 1)


def guide(first, second, tls=False):
    """The guide's configuration of nginx, for these two instances."""
    text = example("docs/browser/deploy.md", "upstream kvwatch")
    if not tls:
        text = re.sub(r"listen 443 .*(\n *ssl_.*)*", "listen 80;", text)
    return text.replace("10.0.0.1:8080", first.removeprefix("http://")).replace("10.0.0.2:8080", second.removeprefix("http://"))


class ProxyTest(WithoutInstall, Instances):
    """Without triggers, each instance counts its own revisions."""

    def two_instances(self):
        first = self.serve(self.source, "--table", "tasks")
        tab = self.tab(first.url)
        for tag in ["coffee", "tea"]:
            self.retag(tag)
            tab.wait_for("tasks/1", tag)
        second = self.serve(self.source, "--table", "tasks")
        # A client then follows the lower revisions, and its next request reaches the higher ones.
        return self.nginx_with(guide(second.url, first.url).replace("hash ", "# "))

    def test_tail_starts_behind_a_balancer(self):
        tail = self.start(KVWATCH, "tail", self.two_instances(), "--table", "tasks", "--state")
        eventually(lambda: "tea" in tail.line())
        self.retag("water")
        eventually(lambda: "water" in tail.line())

    def test_a_relay_starts_behind_a_balancer(self):
        tab = self.tab(self.serve(self.two_instances(), "--table", "tasks").url)
        tab.wait_for("tasks/1", "tea")
        self.assertRaisesRegex(MapError, "follows no database", tab.sync)
        self.retag("water")
        tab.wait_for("tasks/1", "water")

    def test_the_guide_keeps_affinity_and_survives_deployments(self):
        self.add_tasks(30)
        instances = [self.instance(), self.instance()]
        tab = self.tab(self.nginx_with(guide(*[instance.url for instance in instances])))
        for _ in range(3):
            tab.sync()
        self.assertEqual(tab.report()["states"], 1)
        for nth, instance in enumerate(instances):
            instance.terminate()
            self.retag(nth)
            self.assertEqual(tab.sync(TASK), str(nth))
            self.instance(port=instance.url.removeprefix("http://"))

    def test_only_own_pages_post_through_nginx(self):
        url = self.nginx(self.instance().url)
        module, foreign = {"kvwatch-module": "1"}, {"origin": "http://foreign.example"}
        self.assertEqual(self.request(url, post=True, headers={"origin": url} | module).status, 200)
        for headers in [{}, {"origin": "null"}, module | {"sec-fetch-site": "cross-site"}, module | {"sec-fetch-site": "same-site"}]:
            self.assertEqual(self.request(url, post=True, headers=foreign | headers).status, 403)
        asks = {"access-control-request-method": "POST", "access-control-request-headers": "kvwatch-module"}
        preflight = httpx.options(f"{url}/v1/watch", headers=foreign | asks, timeout=LIMIT)
        self.assertEqual((preflight.status_code, preflight.headers.get("access-control-allow-origin")), (403, None))


class DigestTest(Instances):
    def read(self, url, user=None, **query):
        """Returns the rows that a state sends, and the runs that it names."""
        stream, rows, kept = self.request(url, user, post=True, **query), {}, []
        while "ready" not in stream.seen:
            name, data = stream.next()
            self.assertNotEqual(name, "end", stream.text)
            rows |= {row["key"]: row["value"] for row in data.get("entries", [])}
            if name == "keep":
                kept += range(data["first"], data["last"] + 1)
        return rows, kept

    def test_claims_reveal_nothing_outside_the_grant(self):
        self.add_tasks(200)
        url = self.instance().url
        own = self.read(url)[0]
        hashes = [row_hash(*row) for row in own.items()]
        foreign = [row_hash(*row) for row in self.read(url, token(sub="8"))[0].items()]
        # A right guess of a hidden column must look like a wrong one.
        guess = row_hash("people/7,7", '{"id":7,"password":"secret","tag":"Ann"}')
        self.assertEqual(self.read(url, _have=have(1, hashes * 3)), ({}, list(range(len(own)))))
        self.assertEqual(self.read(url, _have=have(1, hashes[:1] * 20_000)), (dict(list(own.items())[1:]), [0]))
        for mean in [1, 2, 7, 2**31, 2**32 - 1]:
            for digests in [[], [*foreign, guess], range(20_000)]:
                self.assertEqual(self.read(url, _have=have(mean, digests)), (own, []))
        self.commit(LEAVE)
        self.assertEqual(self.read(url, _sync="true", _have=have(1, hashes)), ({}, []))

    def test_malformed_digests_are_refused(self):
        url = self.instance().url
        for text in ["", "!", have(0, [1]), have(1, [1])[:-2], have(1, range(20_001))]:
            self.assertEqual(self.request(url, post=True, _have=text).status, 400)

    def test_digests_count_towards_a_users_memory(self):
        url = self.instance("--max-user-memory", "1MiB").url
        digests = have(1, range(20_000))
        self.assertEqual({self.request(url).status for _ in range(6)}, {200})
        statuses = []
        for _ in range(6):
            # The server may refuse a request before it has read the body.
            with contextlib.suppress(ConnectionError):
                statuses.append(self.request(url, token(sub="8"), post=True, _have=digests).status)
        self.assertLess(statuses.count(200), 6)
        self.assertLessEqual(set(statuses), {200, 429})

    def test_keys_compare_as_bytes(self):
        self.commit("CREATE TABLE words(word TEXT PRIMARY KEY, tag)")
        for nth in range(100):
            for end in [b"\xff", b"\xc3", "\uff5e".encode(), "\U0001f600".encode(), b"z"]:
                self.database.execute("INSERT INTO words VALUES(CAST(? AS TEXT), ?)", (b"%d" % nth + end, "x" * 100))
        first, second = (self.serve(self.source, "--table", "words").url for _ in range(2))
        tab = self.tab(first)
        whole = self.maps.traffic()
        tab.move(second)
        eventually(lambda: tab.report()["states"] == 2, tab.report)
        self.assertLess(self.maps.traffic() - whole, whole * 0.1)
        self.assertEqual(tab.report()["size"], 500)
        self.assert_current(tab, second)


class GzipTest(Instances):
    def test_gzip_shrinks_states_and_delays_nothing(self):
        self.add_tasks(1000)
        server = self.instance("--gzip")
        response = self.request(server.url, headers={"accept-encoding": "br, gzip"}).response
        self.assertEqual(response.headers["content-encoding"], "gzip")
        inflater, raw, text = zlib.decompressobj(wbits=31), bytearray(), bytearray()

        def read_until(marker):
            while marker not in text:
                data = response.read1()
                self.assertTrue(data)
                raw.extend(data)
                text.extend(inflater.decompress(data))

        read_until(b"event: ready")
        print(f"gzip shrinks the state {len(text) / len(raw):.1f} times")
        self.assertLess(len(raw) * 4, len(text))
        # The second change exceeds a stored block.
        for tag in ["water", "x" * 70_000]:
            self.retag(tag)
            read_until(tag.encode())
        server.terminate()
        text.extend(inflater.decompress(response.read()))
        self.assertTrue(inflater.eof)
        self.assertEqual(json.loads(text.rsplit(b"data: ", 1)[1])["reason"], "shutdown")

    def test_module_is_compressed_and_sent_once(self):
        urls = [f"{self.instance(*flags).url}/v1/kvwatch.js" for flags in [[], ["--gzip"]]]
        plain, compressed = [httpx.get(url, timeout=LIMIT) for url in urls]
        self.assertEqual(compressed.text, plain.text)
        self.assertLess(compressed.num_bytes_downloaded, plain.num_bytes_downloaded / 2)
        for url in urls:
            again = httpx.get(url, headers={"if-none-match": plain.headers["etag"]}, timeout=LIMIT)
            self.assertEqual((again.status_code, again.text, again.headers["cache-control"]), (304, "", "no-cache"))
            upgraded = httpx.get(url, headers={"if-none-match": 'W/"0123456789abcdef"'}, timeout=LIMIT)
            self.assertEqual(upgraded.text, plain.text)

    def test_gzip_needs_the_flag_and_the_client(self):
        plain, gzip = self.instance().url, self.instance("--gzip").url
        for url, codings in [(plain, "gzip"), (gzip, "identity"), (gzip, "br, gzip;q=0")]:
            self.assertIn(TASK, self.request(url, headers={"accept-encoding": codings}).until("ready"))
        self.assertEqual(httpx.get(f"{gzip}/v1/watch", headers=bearer("wrong"), timeout=LIMIT).json()["error"], "denied")

    def test_a_map_resumes_through_gzip(self):
        self.add_tasks(300)
        url = self.nginx(self.instance("--gzip").url)
        tab = self.tab(url)
        self.commit(JOIN)
        self.assertEqual(tab.sync("tasks/2,2"), "foreign")
        self.assert_current(tab, url)


class DomainTest(teams.PostgresTeams):
    def test_array_of_a_domain_names_its_base(self):
        self.commit("CREATE DOMAIN score AS integer", "ALTER TABLE tasks ADD scores score[]")
        self.serve_with("--table tasks")
        self.assertIn('"scores":"integer[]"', self.stream("operator", _types="").text)
