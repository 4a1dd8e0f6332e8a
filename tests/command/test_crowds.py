"""Crowds of visitors: `--max-streams`, and the guide's nginx."""

import contextlib
import json
import os
import re
import resource
import signal
import socket
import subprocess
import time

import httpx
import teams
from link import Link
from manual.pages import example
from maps import Maps
from processes import KVWATCH, LIMIT, Nginx, Process, eventually, free_port
from teams import Stream, token
from test_resume import guide
from users import bearer

RULES = "--public projects --grant people --jwt-audience kvwatch"
# A stream that asks for this interval counts as 100 streams.
HUNDRED = {"progress": 10}
HARD_LIMIT = resource.getrlimit(resource.RLIMIT_NOFILE)[1]


class Crowds(teams.SqliteTeams):
    def instance(self, flags="", **options):
        return self.serve(*self.flags(f"{RULES} {flags}"), **options)

    def request(self, url, login=None, **query):
        return self.enterContext(contextlib.closing(Stream(url, login, **query)))

    def statuses(self, count, url, login=None, **query):
        return [self.request(url, login, **query).status for _ in range(count)]

    def visitors(self, server):
        metrics = httpx.get(f"{server.url}/metrics", headers=bearer("operator"), timeout=LIMIT).text
        return int(re.search(r"(?m)^kvwatch_http_visitor_streams (\d+)$", metrics)[1])


class LimitTest(Crowds):
    def test_visitors_get_half_of_all_streams(self):
        server = self.instance("--max-streams 4")
        self.assertEqual(self.statuses(3, server.url), [200, 200, 429])
        self.assertIn("--max-streams", self.request(server.url).text)
        self.assertEqual(self.statuses(3, server.url, token(sub=1)), [200, 200, 503])

    def test_full_server_logs_a_warning(self):
        server = self.instance("--max-streams 1")
        start = time.monotonic()
        self.assertEqual(self.statuses(4, server.url, token(sub=1)), [200, 503, 503, 503])
        self.assertIn('"busy"', self.request(server.url, token(sub=2)).text)
        server.says("too many streams.*--max-streams")
        server.terminate()
        self.assertLessEqual("".join(server.messages).count("too many streams"), 1 + (time.monotonic() - start) // 10)

    def test_flag_raises_the_default_of_visitors(self):
        for flags, count in [("", 50), ("--max-streams 12000", 60)]:
            statuses = self.statuses(count + 1, self.instance(flags).url, **HUNDRED)
            self.assertEqual(statuses, [200] * count + [429], "the hard limit of open files must be at least 12,000")

    def test_open_files_still_leave_half_to_users(self):
        server = self.instance("--max-streams 12000")
        resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE, (400, 400))
        self.assertEqual(self.statuses(3, server.url, **HUNDRED), [200, 200, 429])
        self.assertEqual(self.request(server.url, token(sub=1)).status, 200)

    def test_memory_of_visitors_scales_with_the_flag(self):
        # Such a window takes about 390 kB, and 100 streams give the visitors 5.4 MB.
        window = {"rows": '{"table":"projects","last":10000}'}
        for limit, count in [(100, 13), (200, 27)]:
            statuses = self.statuses(count + 1, self.instance(f"--max-streams {limit}").url, **window)
            self.assertEqual(statuses, [200] * count + [429])

    def test_huge_limit_overflows_nothing(self):
        self.assertEqual(self.request(self.instance(f"--max-streams {2**64 - 1}").url).status, 200)

    def test_only_the_flag_warns_of_few_files(self):
        for flags, warns in [("--max-streams 1000", True), ("--max-streams 500", False), ("", False)]:
            server = self.start("prlimit", "--nofile=512:1024", KVWATCH, "serve", *self.flags(f"{RULES} {flags} --listen 0"))
            self.assertIn("listening", server.line())
            server.terminate()
            self.assertEqual("open files" in "".join(server.messages), warns, server.messages)

    def test_metric_counts_only_open_streams_of_visitors(self):
        server = self.instance()
        self.request(server.url, token(sub=1))
        self.assertEqual(self.visitors(server), 0)
        streams = [self.request(server.url) for _ in range(3)]
        self.assertEqual(self.visitors(server), 3)
        for stream in streams:
            stream.response.close()
            stream.close()
        eventually(lambda: self.visitors(server) == 0)


class BehindNginx(Crowds):
    def start_nginx(self, http):
        """Starts the guide's nginx, with the soft limit of open files that systemd gives it."""
        limits = example("docs/browser/deploy.md", "worker_connections")
        # Unlike the system's nginx, this one may be unable to raise its hard limit.
        limits = re.sub(r"(?<=worker_rlimit_nofile )\d+", lambda files: str(min(int(files[0]), HARD_LIMIT)), limits)
        nginx = Nginx(self.directory, http, limits, launcher=["prlimit", "--nofile=1024:"])
        self.addCleanup(nginx.terminate)
        return nginx.url()

    def balance(self, first, second):
        return self.start_nginx(guide(first.url, second.url))

    def is_ready(self, instance):
        return httpx.get(f"{instance.url}/readyz", timeout=LIMIT).is_success

    def assert_equal_sql(self, tabs):
        rows = self.database.execute("SELECT id, tag FROM projects").fetchall()
        expected = {f"projects/{id}": {"id": id, "tag": tag} for id, tag in rows}
        for tab in tabs:
            eventually(lambda tab=tab: {key: json.loads(row) for key, row in tab.call("rows").items()} == expected, tab.report)


class NginxTest(BehindNginx):
    def visit(self, url):
        connection = self.enterContext(socket.create_connection(("127.0.0.1", int(url.rsplit(":", 1)[1])), timeout=LIMIT))
        connection.sendall(b"GET /v1/watch HTTP/1.1\r\nHost: forum.example\r\n\r\n")
        return self.enterContext(connection.makefile("rb"))

    def test_all_visitors_get_in_and_follow(self):
        resource.setrlimit(resource.RLIMIT_NOFILE, (HARD_LIMIT, HARD_LIMIT))
        default_site = "server { listen 80; return 404; }"
        url = self.start_nginx(default_site + guide(self.instance().url, self.instance().url))
        visitors = []
        for nth in range(1500):
            visitors.append(self.visit(url))
            self.assertIn(b" 200 ", visitors[-1].readline(), f"visitor {nth}")
            self.assertTrue(any(b"event: hello" in line for line in visitors[-1]))
        self.commit("INSERT INTO projects VALUES(1, 'launched')")
        for visitor in visitors:
            self.assertTrue(any(b"launched" in line for line in visitor))

    def test_serves_http2_over_tls(self):
        line = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -addext subjectAltName=IP:127.0.0.1 -out forum.pem -keyout forum.key"
        subprocess.run(line.split(), cwd=self.directory, check=True, capture_output=True)
        url = self.start_nginx(guide(self.instance().url, self.instance().url, tls=True)).replace("http:", "https:")
        curl = ["curl", "-sS", "--noproxy", "*", "--cacert", "forum.pem", "-I", f"{url}/v1/kvwatch.js"]
        self.assertRegex(subprocess.check_output(curl, cwd=self.directory, text=True, timeout=LIMIT), "^HTTP/2 200")

    def test_site_shares_its_host(self):
        site = r"location / { return 200 forum; } location ~ \.js$ { return 404; }"
        url = self.start_nginx(guide(self.instance().url, self.instance().url).replace("listen 80;", f"listen 80; {site}"))
        self.assertEqual(httpx.get(url, timeout=LIMIT).text, "forum")
        self.assertIn("LiveMap", httpx.get(f"{url}/v1/kvwatch.js", timeout=LIMIT).text)
        self.assertEqual(self.request(url, post=True).status, 200)

    def test_location_can_leave_the_sites_login(self):
        (self.directory / "logins").touch()
        site = f"listen 80; auth_basic forum; auth_basic_user_file {self.directory}/logins;"
        config = guide(self.instance().url, self.instance().url).replace("listen 80;", site)
        self.assertEqual(httpx.get(f"{self.start_nginx(config)}/v1/kvwatch.js", timeout=LIMIT).status_code, 401)
        url = self.start_nginx(config.replace("proxy_pass", "auth_basic off; proxy_pass"))
        self.assertEqual(self.request(url).status, 200)

    def test_full_instance_passes_visitors_on(self):
        instances = [self.instance("--max-streams 6") for _ in range(2)]
        url = self.balance(*instances)
        statuses = [self.request(url, post=nth % 2 == 0).status for nth in range(7)]
        self.assertEqual(statuses, [200] * 6 + [429])
        self.assertEqual([self.visitors(instance) for instance in instances], [3, 3])

    def test_one_users_refusal_costs_nobody_an_instance(self):
        url = self.balance(*[self.instance("--max-user-streams 1") for _ in range(2)])
        self.assertEqual(self.statuses(4, url, token(sub=1)), [200, 200, 429, 429])
        self.assertEqual(self.statuses(2, url, token(sub=2)), [200, 200])

    def test_nginx_holds_all_streams_of_its_instances(self):
        streams = int(re.search(r"--max-streams (\d+)", example("docs/browser/deploy.md", "--max-streams"))[1])
        instances = example("docs/browser/deploy.md", "upstream kvwatch").count("max_fails=0")
        files, connections = map(int, re.findall(r"(?m)^ *worker_\w+ (\d+);", example("docs/browser/deploy.md", "worker_connections")))
        self.assertTrue(2 * instances * streams < connections < files, "visitors could take the users' connections")

    def test_silent_host_is_skipped(self):
        # Linux ignores new connections to a listener whose queue is full.
        silent = self.enterContext(socket.create_server(("127.0.0.1", 0), backlog=0))
        self.enterContext(socket.create_connection(silent.getsockname()))
        # Without affinity, one of two requests tries that host first.
        url = self.start_nginx(guide(f"127.0.0.1:{silent.getsockname()[1]}", self.instance().url).replace("hash ", "# "))
        self.assertEqual(self.statuses(2, url), [200, 200])


class RestartTest(BehindNginx):
    def assert_crowd_survives(self, stop):
        """Restarts both instances in turn. By the guide's rule, either one has just enough capacity for the crowd."""
        crowd, ports = 50, [free_port(), free_port()]
        flags = f"--max-streams {2 * crowd}"
        instances = [self.instance(flags, port=port) for port in ports]
        url = self.balance(*instances)
        self.commit(*[f"INSERT INTO projects VALUES({id}, 'planned')" for id in range(20)])
        maps = self.enterContext(Maps())
        tabs = [maps.open(url, None) for _ in range(crowd)]
        # All maps have one address, so nginx sends them to one instance. Each restart must move them.
        for nth in sorted(range(2), key=lambda nth: -self.visitors(instances[nth])):
            self.assertGreater(self.visitors(instances[nth]), 0)
            stop(instances[nth])
            self.commit(
                f"UPDATE projects SET tag = 'launched' WHERE id = {nth}",
                f"DELETE FROM projects WHERE id = {10 + nth}",
                f"INSERT INTO projects VALUES({20 + nth}, 'new')",
            )
            self.assert_equal_sql(tabs)
            instances[nth] = self.instance(flags, port=ports[nth])
            eventually(lambda nth=nth: self.is_ready(instances[nth]))

    def test_crowd_survives_a_deployment(self):
        self.assert_crowd_survives(Process.terminate)

    def test_crowd_survives_crashes(self):
        self.assert_crowd_survives(Process.kill)

    def test_maps_leave_a_killed_frozen_instance(self):
        instances = [self.instance(), self.instance()]
        tab = self.enterContext(Maps()).open(self.balance(*instances), None)
        spare, chosen = sorted(instances, key=self.visitors)
        chosen.process.send_signal(signal.SIGSTOP)
        os.waitpid(chosen.process.pid, os.WUNTRACED)
        self.commit("INSERT INTO projects VALUES(1, 'launched')")
        # The map's next request reaches the frozen instance too.
        tab.call("startSync", "projects/1")
        self.assertRaises(httpx.TimeoutException, httpx.get, f"{chosen.url}/livez", timeout=1)
        self.assertEqual((tab.report()["size"], self.visitors(spare)), (0, 0))
        chosen.kill()
        self.assertIn("launched", tab.call("finishSyncs")[0])


class LostDatabaseTest(BehindNginx, teams.PostgresTeams):
    def test_maps_leave_a_stopped_stale_instance(self):
        self.commit("INSERT INTO projects VALUES(1, 'planned'), (2, 'planned')")
        links = {}
        for _ in range(2):
            link = Link(f"127.0.0.1:{self.cluster.port}")
            self.addCleanup(link.stop)
            flags = self.flags(f"{RULES} --stale-after 2s")[1:]
            links[self.serve(f"postgres://postgres@{link.address}/postgres", *flags)] = link
        tab = self.enterContext(Maps()).open(self.balance(*links), None)
        spare, chosen = sorted(links, key=self.visitors)
        links[chosen].cut()
        self.commit("UPDATE projects SET tag = 'launched' WHERE id = 1", "DELETE FROM projects WHERE id = 2")
        eventually(lambda: self.is_ready(spare) and not self.is_ready(chosen))
        eventually(lambda: tab.report()["status"] == "stale", tab.report)
        self.assertEqual((tab.report()["size"], self.visitors(spare)), (2, 0))
        chosen.terminate()
        self.assert_equal_sql([tab])
