"""The programs under test and beside them. Each runs on loopback, in a temporary directory."""

import atexit
import contextlib
import json
import os
import pathlib
import queue
import re
import shutil
import socket
import sqlite3
import subprocess
import tempfile
import threading
import time
import unittest

# After this many seconds a condition fails that does not come true.
LIMIT = 60
PROGRAMS = pathlib.Path(os.environ.get("PROGRAMS", "target/debug")).resolve()
KVWATCH = str(PROGRAMS / "kvwatch")
# The system gives none of these to a connection, or to a server that asks for port 0.
PORTS = iter(range(20_000, 32_000))


def eventually(condition, explain=lambda: ""):
    deadline = time.monotonic() + LIMIT
    while not (result := condition()):
        assert time.monotonic() < deadline, f"never happened: {explain()}"
        time.sleep(0.02)
    return result


def free_port() -> int:
    """Returns a port that stays free until this process ends, also while its server restarts."""
    for port in PORTS:
        # The UDP port of the same number keeps other test processes away.
        claim = socket.socket(type=socket.SOCK_DGRAM)
        try:
            claim.bind(("127.0.0.1", port))
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            claim.close()
        else:
            atexit.register(claim.close)
            return port
    raise AssertionError("no port is free")


def is_listening(port):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


class Process:
    """A program whose output is read line by line."""

    def __init__(self, *line, env=None, stdout=subprocess.PIPE):
        self.process = subprocess.Popen(
            [str(word) for word in line], stdout=stdout, stderr=subprocess.PIPE, env={**os.environ, **(env or {})}
        )
        self.lines, self.messages = queue.Queue(), []
        pipes = [(self.process.stderr, self.messages.append)]
        if stdout == subprocess.PIPE:
            pipes.append((self.process.stdout, self.lines.put))
        self.readers = [threading.Thread(target=self._read, args=pipe, daemon=True) for pipe in pipes]
        for reader in self.readers:
            reader.start()

    @staticmethod
    def _read(pipe, take):
        with pipe:
            for line in pipe:
                take(line.decode())

    def line(self):
        try:
            return self.lines.get(timeout=LIMIT)
        except queue.Empty:
            raise AssertionError(f"no more output: {self.messages}") from None

    def json(self, *fields):
        line = json.loads(self.line())
        return tuple(line.get(field) for field in fields)

    def says(self, pattern):
        return eventually(lambda: re.search(pattern, "".join(self.messages)), lambda: self.messages)

    def wait(self):
        status = self.process.wait(LIMIT)
        for reader in self.readers:
            reader.join()
        return status

    def terminate(self):
        self.process.terminate()
        return self.wait()

    def kill(self):
        self.process.kill()
        self.wait()


class Nginx(Process):
    """nginx with the text `http` in that block, and `main` before it. A free port replaces that of `listen 80` or `listen 443`."""

    def __init__(self, directory, http, main="master_process off; events { worker_connections 8192; }", launcher=()):
        self.port, config = free_port(), directory / "nginx.conf"
        paths = "".join(f"{name}_temp_path temp;" for name in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
        http = re.sub(r"listen (80|443)\b", f"listen 127.0.0.1:{self.port}", http)
        config.write_text(f"""
            daemon off; pid nginx.pid; {main}
            http {{ access_log off; {paths} {http} }}
        """)
        super().__init__(*launcher, shutil.which("nginx") or "/usr/sbin/nginx", "-e", "stderr", "-p", directory, "-c", config)

    def url(self):
        """Waits until nginx listens."""
        eventually(lambda: is_listening(self.port), lambda: self.messages)
        return f"http://127.0.0.1:{self.port}"


class CommandTest(unittest.TestCase):
    """Each test has a database with the tables `settings` and `users`."""

    def setUp(self):
        self.directory = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.file = self.directory / "my app.db"
        self.sql("PRAGMA journal_mode = WAL")
        self.sql("CREATE TABLE settings(name TEXT PRIMARY KEY, value)")
        self.sql("CREATE TABLE users(id INTEGER PRIMARY KEY, name, password)")

    def connect(self, file=None):
        return contextlib.closing(sqlite3.connect(file or self.file, timeout=LIMIT, isolation_level=None))

    def sql(self, statement, *parameters):
        with self.connect() as connection:
            return connection.execute(statement, parameters).fetchall()

    def set(self, name, value):
        self.sql("REPLACE INTO settings VALUES(?, ?)", name, value)

    def copy(self, source, target):
        """Backs a database up, or restores it."""
        with self.connect(source) as reader, self.connect(target) as writer:
            reader.backup(writer)

    def start(self, *line, **options):
        process = Process(*line, **options)
        self.addCleanup(process.kill)
        return process

    def kvwatch(self, *arguments, status=0):
        """Runs the command to its end, and returns all that it has written."""
        done = subprocess.run([KVWATCH, *map(str, arguments)], capture_output=True, text=True, timeout=LIMIT)
        self.assertEqual(done.returncode, status, done.stderr)
        return done.stdout + done.stderr

    def tail(self, *arguments, **options):
        tail = self.start(KVWATCH, "tail", *arguments, **options)
        tail.says("watching")
        return tail

    def serve(self, *arguments, port=0, **options):
        server = self.start(KVWATCH, "serve", *arguments, "--listen", port, **options)
        server.url = re.fullmatch(r"listening on (\S+)/\n", server.line())[1]
        return server

    def etcd(self, *flags, tls_port=None):
        """Starts etcd. Returns its port without TLS, and a function that runs `etcdctl`."""
        port = free_port()
        url = f"http://127.0.0.1:{port}"
        urls = f"{url},https://127.0.0.1:{tls_port}" if tls_port else url
        self.start("etcd", "--data-dir", self.directory / "etcd", "--listen-client-urls", urls,
                   "--advertise-client-urls", url, "--listen-peer-urls", f"http://127.0.0.1:{free_port()}", *flags)
        eventually(lambda: is_listening(port))

        def etcdctl(*words, input=None):
            line = ["etcdctl", "--endpoints", url, "--command-timeout=60s", *words]
            subprocess.run(line, input=input, env={**os.environ, "ETCDCTL_API": "3"}, check=True, capture_output=True)

        return port, etcdctl

    def nginx(self, upstream):
        """Starts nginx with its default proxy settings, and returns its URL."""
        return self.nginx_with(f"server {{ listen 80; location / {{ proxy_pass {upstream}; }} }}")

    def nginx_with(self, http):
        nginx = Nginx(self.directory, http)
        self.addCleanup(nginx.kill)
        return nginx.url()
