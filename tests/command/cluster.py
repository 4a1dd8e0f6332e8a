"""Temporary PostgreSQL clusters on loopback. KVWATCH_PG_BIN names the directory of the server's programs."""

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any, Self

from processes import free_port

# The developer's own settings must reach neither the server's tools nor the command.
for _name in [name for name in os.environ if name.startswith("PG")]:
    del os.environ[_name]

# The server refuses to run as root.
OWNER = "postgres" if os.geteuid() == 0 else None

# The programs of PostgreSQL 17 or later, which `make test-command` installs.
RECENT = os.environ.get("KVWATCH_RECENT_PG_BIN")


def program(name: str) -> str:
    """Returns the path of one of PostgreSQL's programs."""
    if chosen := os.environ.get("KVWATCH_PG_BIN"):
        return str(Path(chosen).resolve() / name)
    # Debian keeps the server's programs out of the PATH.
    installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda it: float(it.parts[-3]))
    return str(installed[-1].with_name(name)) if installed else name


class Cluster:
    """A server that runs within a `with` block. It trusts `postgres`, and asks other roles for their password.

    `settings` are lines of postgresql.conf. With `standby_of`, the server replicates that cluster.
    `programs` is a directory with another version of PostgreSQL.
    """

    def __init__(self, *settings: str, standby_of: "Cluster | None" = None, programs: str | None = None) -> None:
        self.settings, self.primary, self.programs = settings, standby_of, programs

    def __enter__(self) -> Self:
        self.directory = Path(tempfile.mkdtemp(prefix="kvwatch-pg-"))
        self.data = self.directory / "data"
        try:
            self._create()
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        try:
            if (self.data / "postmaster.pid").exists():
                self.control("stop", "--mode=immediate")
        finally:
            shutil.rmtree(self.directory)

    def _create(self) -> None:
        if OWNER:
            shutil.chown(self.directory, OWNER)
        if self.primary:
            self.run("pg_basebackup", "--no-sync", "-R", "--checkpoint=fast", "-D", "data", "-d", self.primary.url())
        else:
            self.run("initdb", "--no-sync", "--auth=trust", "-U", "postgres", "-E", "UTF8", "--locale=C", "data")
        self.port = free_port()
        own = [f"port = {self.port}", "listen_addresses = '127.0.0.1'", "unix_socket_directories = ''", "fsync = off"]
        with (self.data / "postgresql.conf").open("a") as file:
            file.writelines(f"{line}\n" for line in [*own, *self.settings])
        (self.data / "pg_hba.conf").write_text(
            "local all postgres trust\nhost all,replication postgres 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 scram-sha-256\n"
        )

    def _program(self, name: str) -> Path:
        return Path(self.programs, name) if self.programs else Path(shutil.which(program(name)) or name)

    def run(self, name: str, *arguments: str) -> str:
        done = subprocess.run([self._program(name), *arguments], cwd=self.directory, user=OWNER, capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"{name} has failed: {done.stdout[-1000:]}{done.stderr}{self.log()[-1000:]}")
        return done.stdout

    def control(self, *arguments: str) -> None:
        """Runs `pg_ctl`, which waits for the result."""
        self.run("pg_ctl", "-D", "data", "-l", "log", *arguments)

    def start(self) -> None:
        self.control("start")

    def upgrade(self, old: "Cluster") -> None:
        """Takes over the databases of another cluster of the same version with `pg_upgrade`."""
        old.control("stop")
        self.control("stop")
        ports = [f"--old-port={old.port}", f"--new-port={self.port}"]
        self.run("pg_upgrade", "--no-sync", "-U", "postgres", "-b", str(old._program("initdb").parent), "-d", str(old.data), "-D", "data", *ports)
        self.start()

    def skip_transactions(self) -> None:
        """Makes all rows more than 2^31 transactions old."""
        self.sql("VACUUM FREEZE")
        self.control("stop")
        # This id begins a segment of `pg_xact`, which the server then creates.
        first = str(2**31 + 2**20)
        self.run("pg_resetwal", "-x", first, "-u", first, "data")
        self.start()

    def log(self) -> str:
        file = self.directory / "log"
        return file.read_text() if file.exists() else ""

    def url(self, login: str = "postgres") -> str:
        return f"postgres://{login}@127.0.0.1:{self.port}/postgres"

    def sql(self, statements: str) -> str:
        """Runs statements in one transaction, and returns their output."""
        return self.run("psql", "-XAtq", "-d", self.url(), "-c", statements).strip()

    def rows(self, query: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.sql(f"SELECT row_to_json(it) FROM ({query}) it").splitlines()]

    def slots(self) -> int:
        return int(self.sql("SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical'"))
