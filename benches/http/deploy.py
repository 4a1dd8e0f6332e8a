"""`make bench-deploy`: the cost of restarting three instances in turn behind nginx, and the time of `sync()`.

The maps are real LiveMaps in Node. Needs Linux.
"""

import argparse
import contextlib
import os
import resource
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/command"))

from cluster import Cluster
from maps import Maps
from processes import Nginx, Process, free_port
from teams import SECRET, token
from usage import cpu_seconds

TEAMS = 10
SYNCS = 50


class Instance(Process):
    def __init__(self, kvwatch: str, source: str, directory: Path, port: int) -> None:
        access = ["--grant=tasks.team=token.team", f"--jwt-key-file={directory}/secret", "--jwt-audience=kvwatch"]
        super().__init__(kvwatch, "serve", source, *access, "--listen", port)
        self.port = port
        self.line()

    def cpu(self) -> float:
        return cpu_seconds(self.process.pid)

    def stop(self) -> float:
        """Shuts the instance down gracefully, and returns all its CPU time."""
        self.process.terminate()
        os.waitid(os.P_PID, self.process.pid, os.WEXITED | os.WNOWAIT)
        return self.cpu()


def schema(rows: int) -> str:
    """A row takes about 190 bytes in a state. Row n belongs to team n % TEAMS."""
    return f"""
        CREATE TABLE tasks(id integer PRIMARY KEY, team integer, title text, tag text);
        WITH RECURSIVE ids(id) AS (SELECT 0 UNION ALL SELECT id + 1 FROM ids WHERE id + 1 < {rows * TEAMS})
        INSERT INTO tasks SELECT id, id % {TEAMS}, '{"Review the invoice. " * 4}' || id, 'new' FROM ids;
    """


def balancer(instances: list[Instance]) -> str:
    servers = "".join(f"server 127.0.0.1:{instance.port} max_fails=0;" for instance in instances)
    proxy = "proxy_pass http://kvwatch; proxy_next_upstream error timeout http_503 non_idempotent;"
    return f"upstream kvwatch {{ {servers} }} server {{ listen 80; location / {{ {proxy} }} }}"


def deploy(options: argparse.Namespace, cluster: Cluster, directory: Path) -> None:
    with contextlib.ExitStack() as stack:

        def start(port: int) -> Instance:
            instance = Instance(options.kvwatch, cluster.url(), directory, port)
            stack.callback(instance.kill)
            return instance

        instances = [start(free_port()) for _ in range(3)]
        nginx = Nginx(directory, balancer(instances))
        stack.callback(nginx.kill)
        url = nginx.url()
        maps = stack.enter_context(Maps(are_eager=False))
        tabs = [maps.open(url, token(sub=str(user), team=user % TEAMS)) for user in range(options.maps)]
        loaded = maps.traffic()
        cpu = -sum(instance.cpu() for instance in instances)
        for nth, old in enumerate(instances):
            cpu += old.stop()
            tag = f"restart {nth}"
            cluster.sql(f"UPDATE tasks SET tag = '{tag}' WHERE id / {TEAMS} IN (0, {options.rows // 2 + nth})")
            for user, tab in enumerate(tabs):
                tab.wait_for(f"tasks/{user % TEAMS},{user % TEAMS}", tag)
            instances[nth] = start(old.port)
            cpu -= instances[nth].cpu()
        cpu += sum(instance.cpu() for instance in instances)
        traffic = maps.traffic() - loaded
        reports = [tab.report() for tab in tabs]
        assert all(report["size"] == options.rows for report in reports)
        moves = sum(report["states"] - 1 for report in reports)
        print(f"{moves} moves, each with {traffic / moves / 1e3:.1f} kB and {cpu / moves * 1e3:.2f} ms of CPU time")


def measure_sync(name: str, kvwatch: str, source: str, directory: Path) -> None:
    with contextlib.ExitStack() as stack:
        instance = Instance(kvwatch, source, directory, free_port())
        stack.callback(instance.kill)
        nginx = Nginx(directory, balancer([instance]))
        stack.callback(nginx.kill)
        maps = stack.enter_context(Maps(are_eager=False))
        tab = maps.open(nginx.url(), token(sub="0", team=0))
        loaded = maps.traffic()
        times = []
        for _ in range(SYNCS):
            start = time.perf_counter()
            tab.sync()
            times.append((time.perf_counter() - start) * 1e3)
        size = (maps.traffic() - loaded) / SYNCS
        print(f"sync() on {name}: median {statistics.median(times):.1f} ms, longest {max(times):.1f} ms, {size:.0f} bytes per resume")


def main() -> None:
    parser = argparse.ArgumentParser(description="Measures a deployment of three instances of `kvwatch serve`.")
    parser.add_argument("kvwatch", help="the path of the command")
    parser.add_argument("--maps", type=int, default=1000)
    parser.add_argument("--rows", type=int, default=1000, help="per map")
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with tempfile.TemporaryDirectory() as temporary, Cluster("wal_level = logical") as cluster:
        directory = Path(temporary)
        (directory / "secret").write_text(SECRET)
        file = str(directory / "app.db")
        with contextlib.closing(sqlite3.connect(file)) as database:
            database.executescript(f"PRAGMA journal_mode = WAL; {schema(options.rows)}")
        cluster.sql(schema(options.rows))
        for name, source in [("SQLite", file), ("PostgreSQL", cluster.url())]:
            subprocess.run([options.kvwatch, "install", source, "--table=tasks"], check=True, capture_output=True)
            measure_sync(name, options.kvwatch, source, directory)
        deploy(options, cluster, directory)


if __name__ == "__main__":
    main()
