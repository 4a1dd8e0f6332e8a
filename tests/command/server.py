"""A kvwatch-server with its page, and a client of its JSON API."""

import base64
import contextlib
import http.client
import json
import re
import subprocess
import tempfile
import threading


def encode(data):
    return base64.b64encode(data).decode()


class Server:
    """Runs until it is stopped. A restart keeps the store and the ports."""

    def __init__(self, program):
        self.program = program
        self.folder = tempfile.TemporaryDirectory()
        self.listen = self.page = "127.0.0.1:0"
        self.process = None
        self.start()

    def start(self):
        line = [self.program, "--data", self.folder.name, "--listen", self.listen, "--ui", self.page]
        self.process = subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self.listen = self._find(self.process.stdout, r"listening on (\S+)")
        self.page = self._find(self.process.stderr, r"page is at http://([^/]+)/")

    def _find(self, output, pattern):
        lines = []
        for line in output:
            lines.append(line)
            if found := re.search(pattern, line):
                # Nobody waits for the rest, which must not fill the pipe.
                threading.Thread(target=self._drain, args=(output,), daemon=True).start()
                return found[1]
        raise AssertionError(f"the server did not start: {''.join(lines)}")

    @staticmethod
    def _drain(output):
        with output:
            output.read()

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        self.kill()
        self.folder.cleanup()


class Client:
    """Calls the JSON API. Keys and values are bytes."""

    def __init__(self, server):
        self.address = server.listen

    def call(self, path, request, service="kv"):
        # The server closes connections that are quiet for a while.
        connection = http.client.HTTPConnection(self.address)
        connection.request("POST", f"/v3/{service}/{path}", json.dumps(request))
        response = connection.getresponse()
        answer = json.load(response)
        connection.close()
        assert response.status == 200, answer
        return answer

    def put_all(self, pairs):
        puts = [{"requestPut": {"key": encode(key), "value": encode(value)}} for key, value in pairs]
        return self.call("txn", {"success": puts})

    def delete(self, key):
        return self.call("deleterange", {"key": encode(key)})

    @contextlib.contextmanager
    def watch(self, start, end):
        """Keeps a watch open, and yields the address that it comes from."""
        with contextlib.closing(http.client.HTTPConnection(self.address)) as connection:
            connection.request("POST", "/v3/watch", json.dumps({"create_request": {"key": encode(start), "range_end": encode(end)}}))
            with connection.getresponse() as response:
                response.readline()
                yield "%s:%d" % connection.sock.getsockname()

    @contextlib.contextmanager
    def alarm(self, name):
        alarm = {"alarm": name, "memberID": self.call("status", {}, "maintenance")["header"]["member_id"]}
        self.call("alarm", {"action": "ACTIVATE", **alarm}, "maintenance")
        try:
            yield
        finally:
            self.call("alarm", {"action": "DEACTIVATE", **alarm}, "maintenance")

    def read_all(self):
        """Every key with its value and its revision, in order."""
        everything = self.call("range", {"key": encode(b"\0"), "range_end": encode(b"\0")})
        decode = base64.b64decode
        return [
            (decode(kv["key"]), decode(kv.get("value", "")), kv["mod_revision"]) for kv in everything.get("kvs", [])
        ]
