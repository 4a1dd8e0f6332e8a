"""`kvwatch tail` and `kvwatch serve` when a source permits other data, or only seems to."""

import contextlib
import http.server
import itertools
import json
import os
import resource
import socket
import threading
import time
import unittest

import httpx

from processes import KVWATCH, LIMIT, CommandTest, eventually, free_port


def lagged(hello):
    """Returns the event for a stream that misses the revision after its `hello`."""
    start = json.loads(hello.partition("data:")[2].splitlines()[0])
    missed = str(int(start["revision"]) + 1)
    lag = json.dumps({"first": missed, "last": missed, "heals": False})
    return f"event: lagged\nid: {start['epoch']}-{missed}\ndata: {lag}\n\n"


class OutdatedTest(CommandTest):
    def mock(self, answer, stays_open=lambda: False):
        """Starts a server that asks `answer` for the status, the body and any later parts of each response. Returns its URL."""

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                query = self.path + self.rfile.read(int(self.headers.get("content-length", 0))).decode()
                status, body, *later = answer(query)
                self.send_response(status)
                if status != 200:
                    body = json.dumps({"error": body or "denied", "message": body})
                self.send_header("content-type", "text/event-stream" if status == 200 else "application/json")
                self.end_headers()
                self.wfile.write(body.encode())
                if stays_open() and status == 200 and "event: reset" not in body:
                    with contextlib.suppress(ConnectionError):
                        for part in itertools.chain(*later):
                            time.sleep(0.1)
                            self.wfile.write(part.encode())
                        self.rfile.read()

            do_POST = do_GET

            def log_message(self, *_):
                pass

        server = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        self.addCleanup(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    def opening(self):
        """Returns the first events of a real stream, without a state and with one."""
        url = self.serve(self.file, "--table", "settings").url

        def until(query, last):
            with httpx.stream("GET", f"{url}/v1/watch?lineage=true{query}", timeout=LIMIT) as events:
                text = ""
                for part in events.iter_text():
                    text += part
                    if last in text and text.endswith("\n\n"):
                        return text

        return until("", "event: hello"), until("&state=true", "event: ready")

    @unittest.skipUnless(hasattr(resource, "prlimit"), "it sets the limits of another process")
    def test_serve_outlasts_a_lack_of_file_descriptors(self):
        self.kvwatch("install", self.file, "--table", "settings")
        port, line = free_port(), [KVWATCH, "serve", self.file, "--table", "settings"]
        server = self.start("sh", "-c", 'ulimit -n 64; exec "$@"', "sh", *line, "--listen", port)
        server.line()
        limits = httpx.Limits(keepalive_expiry=None)
        kept = self.enterContext(httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=LIMIT, limits=limits))
        with kept.stream("GET", "/v1/watch") as events:
            kept.get("/page.js")
            # Clients cannot take the last descriptors, so the limit drops below those in use.
            resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE, (3, 64))
            self.assertEqual(kept.get("/page.js").status_code, 200)
            resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE, (64, 64))
            self.set("a", 1)
            self.assertTrue(any("settings/a" in line for line in events.iter_lines()), server.messages)

    def test_a_request_outlasts_a_briefly_missing_choice(self):
        self.kvwatch("install", self.file, "--table", "users", "--columns", "name")
        server, choice = self.serve(self.file, "--table", "users"), f"{self.file}-kvwatch-columns"
        with socket.create_connection(("127.0.0.1", httpx.URL(server.url).port), timeout=0.05) as client:
            os.rename(choice, self.directory / "aside")
            client.sendall(b"GET /v1/watch HTTP/1.1\r\nhost: localhost\r\n\r\n")
            with contextlib.suppress(TimeoutError):
                client.recv(1, socket.MSG_PEEK)
            os.rename(self.directory / "aside", choice)
            client.settimeout(LIMIT)
            self.assertIn(b"200 OK", client.recv(100))

    def test_tail_ends_when_a_relay_drops_its_keys(self):
        answers = iter([(200, self.opening()[0])])
        tail = self.tail(self.mock(lambda _: next(answers, (400, "not_followed"))), "--table", "settings")
        self.assertEqual(tail.wait(), 1)

    def test_a_relay_notices_a_refusal_while_it_loads(self):
        (hello, state), phases = self.opening(), ["open"]

        def answer(query):
            if phases[-1] == "open":
                return 200, state if "state=true" in query else hello
            if phases[-1] == "restored":
                phases.append("refusing")
                return 200, hello + 'event: reset\nid:\ndata: {"reason":"other_epoch"}\n\n'
            # The first request for a state comes after the source was opened again.
            if "state=true" in query:
                phases.append("refused")
            return (403, "") if "refused" in phases else (200, hello)

        relay = self.serve(self.mock(answer), "--table", "settings")
        phases.append("restored")
        eventually(lambda: "refused" in phases, lambda: relay.messages)
        self.assertEqual(relay.wait(), 1)

    def test_a_relay_without_a_source_refuses(self):
        hello, state = self.opening()
        refused = 'event: end\ndata: {"reason":"refused"}\n\n'
        reset = hello + 'event: reset\nid:\ndata: {"reason":"other_epoch"}\n\n'
        for cause in refused, reset:
            last = []

            def answer(query, last=last):
                if not last:
                    return 200, state if "state=true" in query else hello
                return 200, last.pop() if len(last) > 1 else refused

            relay = self.serve(self.mock(answer), "--table", "settings")
            last += [refused, cause]
            relay.says("opening it again")
            response = httpx.get(f"{relay.url}/v1/watch?state=true&after=1-1", timeout=LIMIT)
            self.assertEqual(response.text, 'event: end\nretry: 1000\nid: 1-1\ndata: {"reason":"refused"}\n\n')

    def test_a_narrower_prefix_brings_a_reset(self):
        self.kvwatch("install", self.file, "--table", "settings")
        position = ["--position", self.directory / "position"]
        wide, narrow = (self.serve(self.file, "--prefix", it).url for it in ["settings/", "settings/app/"])
        self.tail(wide, *position).terminate()
        tail = self.tail(narrow, *position)
        self.assertEqual([tail.json("type") for _ in range(2)], [("start",), ("reset",)])
        tail.terminate()
        self.assertIn("other keys", self.kvwatch("tail", wide, *position, status=1))

    def torn_position(self, url):
        """Returns the flags of a `tail` that has worked before, and needs a state."""
        position = self.directory / "position"
        position.unlink(missing_ok=True)
        self.tail(url, "--position", position).terminate()
        position.write_text(position.read_text().replace("{", '{"torn":true,'))
        return "--state", "--position", position

    def test_tail_ends_when_a_later_state_is_refused(self):
        hello = self.opening()[0]
        for status in [400, 403]:
            with self.subTest(status):
                url = self.mock(lambda query: (status, "") if "state=true" in query else (200, hello), stays_open=lambda: True)
                self.assertIn(f"status {status}", self.kvwatch("tail", url, *self.torn_position(url), status=1))

    def test_tail_ends_when_the_state_after_a_lag_is_refused(self):
        hello, position = self.opening()[0], ["--position", self.directory / "position"]

        def answer(query):
            if "state=true" in query:
                return 403, ""
            return 200, hello, [lagged(hello)] if "after=" in query else []

        url = self.mock(answer, stays_open=lambda: True)
        self.tail(url, *position).terminate()
        self.assertIn("status 403", self.kvwatch("tail", url, "--state", *position, status=1))

    def test_a_relay_ends_when_only_states_are_refused(self):
        (hello, state), listens, was_reset = self.opening(), threading.Event(), threading.Event()

        def answer(query):
            if "state=true" in query:
                return (403, "") if listens.is_set() else (200, state)
            if listens.is_set() and not was_reset.is_set():
                was_reset.set()
                return 200, hello + 'event: reset\nid:\ndata: {"reason":"other_epoch"}\n\n'
            return 200, hello

        relay = self.serve(self.mock(answer, stays_open=was_reset.is_set), "--table", "settings")
        listens.set()
        self.assertEqual(relay.wait(), 1)

    def test_a_refused_state_renews_the_stream(self):
        (hello, state), streams = self.opening(), []

        def answer(query):
            if "state=true" in query:
                return (200, state) if len(streams) > 2 else (400, "no_state")
            streams.append(query)
            return 200, hello

        url = self.mock(answer, stays_open=lambda: True)
        tail = self.tail(url, *self.torn_position(url))
        self.assertEqual([tail.json("type") for _ in range(3)], [("start",), ("reset",), ("ready",)])

    def test_a_refusal_does_not_count_after_a_state(self):
        (hello, state), requests, is_ready = self.opening(), [], threading.Event()

        def lag():
            is_ready.wait(LIMIT)
            # Meanwhile `tail` checks its source, and may connect again.
            time.sleep(0.6)
            yield lagged(hello)

        def answer(query):
            if "state=true" not in query:
                requests.append("stream")
                return 200, hello, lag()
            is_first = "first refusal" not in requests
            requests.append("first refusal" if is_first else "second refusal" if is_ready.is_set() else "state")
            return (200, state) if requests[-1] == "state" else (403, "")

        url = self.mock(answer, stays_open=lambda: True)
        tail = self.tail(url, *self.torn_position(url))
        is_ready.set()
        self.assertEqual(tail.wait(), 1)
        self.assertIn("stream", requests[requests.index("second refusal") :])
