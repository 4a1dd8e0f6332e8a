"""The directory, ports and services that stand in for the reader's machine."""

import contextlib
import os
import re
import socket
import sys
import tempfile
import time
from pathlib import Path

from cluster import Cluster, program
from processes import PROGRAMS
from provider import Provider, jwks, key

from manual.pages import ROOT

ADDRESS = re.compile(r"\b(127\.0\.0\.1|localhost|0\.0\.0\.0):(\d{2,4})\b")
SYSTEM_PATH = re.compile(r"(?<![\w./~}])/(?=(etc|srv|var|run|mnt|usr/local)/)")
# The values of these flags are only compared or announced.
NAMES = re.compile(r"(--(jwt-issuer|jwt-audience|allow-origin|advertise-client-urls|cors)[ =]|Origin: )\S+")
HOST = re.compile(r"(?:\w://(?:[^\s/@]*@)?|--endpoints[ =](?!\w+://))([\w.-]+)")


class Sandbox(contextlib.ExitStack):
    def __init__(self) -> None:
        super().__init__()
        self.home = Path(self.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        (self.home / ".variables").touch()
        self.ports: dict[str, str] = {}
        self.replacements: dict[str, str] = {}
        path = [self.home / "bin", PROGRAMS, Path(sys.executable).parent, Path(program("psql")).parent]
        self.env = {
            "HOME": str(self.home),
            "PATH": ":".join([*map(str, path), os.environ["PATH"], "/usr/sbin"]),
            "LANG": "C.UTF-8",
            "REPOSITORY": str(ROOT),
            "ETCDCTL_API": "3",
        }
        # curl shows its progress only if its output is no terminal.
        self.write(".curlrc", "no-progress-meter\n")
        # Followers lock a file briefly, and the shell of SQLite does not wait by default.
        self._wrap("sqlite3", 'set -- -cmd ".timeout 60000" "$@"')
        self._wrap("etcdctl", f"""
            case "$* $ETCDCTL_ENDPOINTS" in *--endpoints* | *[!\\ ]) ;; *) set -- --endpoints 127.0.0.1:{self.port("2379")} "$@" ;; esac
            set -- --dial-timeout 60s --command-timeout 60s "$@"
        """)

    def _wrap(self, name: str, script: str) -> None:
        self.write(f"bin/{name}", f'#!/bin/sh\n{script}\nPATH=${{PATH#*"$HOME/bin:"}} exec {name} "$@"\n')

    def write(self, name: str, text: str) -> None:
        file = self.home / name.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(0o700 if text.startswith("#!") else 0o600)

    def port(self, shown: str) -> str:
        if shown not in self.ports:
            # A bound socket keeps the port from other tests. A server can still listen on it.
            holder = self.enter_context(socket.socket())
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            holder.bind(("127.0.0.1", 0))
            self.ports[shown] = str(holder.getsockname()[1])
        return self.ports[shown]

    def localize(self, text: str) -> str:
        """Replaces the addresses and system paths of an example with those of the sandbox."""
        text = SYSTEM_PATH.sub(f"{self.home}/", text)
        for shown, actual in self.replacements.items():
            text = text.replace(shown, actual)
        return ADDRESS.sub(lambda found: f"{found[1].replace('0.0.0.0', '127.0.0.1')}:{self.port(found[2])}", text)

    def localize_command(self, command: str) -> str:
        if not re.search(r"--(listen|listen-client-urls|config|config-file)[ =]|ETCD_LISTEN_CLIENT", command):
            command = re.sub(r"\bkvwatch serve\b", r"\g<0> --listen 127.0.0.1:8080", command)
            command = re.sub(r"\bkvwatch-server(?= -|$)", r"\g<0> --listen 127.0.0.1:2379", command)
        command = self.localize(re.sub(r"--ui(?=\s+[-#\\]|$)", "--ui 127.0.0.1:2381", command))
        remote = set(HOST.findall(NAMES.sub("", command))) - {"127.0.0.1", "localhost"}
        assert not remote, f"an example must not reach {remote}: add `test: replace`"
        return command

    def start_postgres(self, *settings: str) -> None:
        cluster = self.enter_context(Cluster("wal_level = logical", *settings))
        cluster.sql("CREATE ROLE app LOGIN REPLICATION PASSWORD 'secret'")
        cluster.sql("CREATE DATABASE shop OWNER app")
        location = f"@127.0.0.1:{cluster.port}/"
        self.replacements["@db/"] = location
        self.env |= {"PGPASSWORD": "secret", "DATABASE_URL": f"postgres://app{location}shop"}

    def start_provider(self) -> None:
        provider = self.enter_context(Provider(jwks(key())))
        self.replacements["https://id.example/.well-known/"] = f"{provider.url}/"
        claims = {"sub": "7", "iss": "https://id.example", "aud": "shop", "exp": int(time.time()) + 900}
        self.env["TOKEN"] = key().sign(claims)
