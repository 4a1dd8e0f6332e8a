"""Real migrations beside a follower: check.py FOLLOWER [django|alembic|peewee].

Each migration must succeed. Afterwards the mirror must equal the table, and the subscription must get a new row.
"""

import json
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
import uuid
from contextlib import closing, contextmanager
from pathlib import Path

FOLLOWER = Path(sys.argv[1]).resolve()
PROJECTS = Path(__file__).parent
TABLE = "shop_item"
PATIENCE = 60


class Failure(Exception):
    pass


def python(project, *arguments, **variables):
    command = [sys.executable, "-B", "-m", *arguments]
    done = subprocess.run(
        command, cwd=project, env=os.environ | variables, capture_output=True, text=True, timeout=300
    )
    if done.returncode:
        raise Failure(f"{' '.join(arguments)}: {(done.stdout + done.stderr)[-300:].strip()}")


def query(project, sql, *values):
    with closing(sqlite3.connect(project / "app.db", timeout=PATIENCE, isolation_level=None)) as connection:
        connection.row_factory = sqlite3.Row
        return [dict(row) for row in connection.execute(sql, values)]


def insert(project):
    name = uuid.uuid4().hex
    query(project, f"INSERT INTO {TABLE}(name) VALUES(?)", name)
    return name


def fill(project):
    query(project, "PRAGMA journal_mode = WAL")
    numbers = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200)"
    query(project, f"{numbers} INSERT INTO {TABLE}(name) SELECT 'item ' || i FROM n")


class Follower:
    def __init__(self, project, process):
        self.project, self.process = project, process

    def state(self):
        try:
            self.process.stdin.write(b"\n")
            return json.loads(self.process.stdout.readline())
        except (BrokenPipeError, json.JSONDecodeError):
            raise Failure("the follower has ended") from None

    def wait(self, what, is_met):
        deadline = time.monotonic() + PATIENCE
        while not is_met(state := self.state()):
            if time.monotonic() > deadline:
                raise Failure(f"{what}; the driver's error is {state['error']}")
            time.sleep(0.05)

    def check(self):
        """A new row reaches the mirror and the subscription."""

        def is_acknowledged(state):
            if (state["acknowledged"] or {}).get("name") in names:
                return True
            # A row may fall into the lag that reports a migration.
            names.append(insert(self.project))

        names = []
        self.wait("the subscription gets no row", is_acknowledged)
        rows = query(self.project, f"SELECT * FROM {TABLE} ORDER BY id")
        self.wait("the mirror differs", lambda state: sorted(state["rows"] or [], key=lambda it: it["id"]) == rows)


@contextmanager
def following(project):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen([FOLLOWER, project / "app.db", TABLE], **pipes) as process:
        try:
            follower = Follower(project, process)
            follower.check()
            yield follower
        finally:
            process.kill()


@contextmanager
def copy_of(project):
    with tempfile.TemporaryDirectory() as directory:
        yield shutil.copytree(project, Path(directory) / "project")


def passes(name, check, *arguments):
    try:
        check(*arguments)
    except (Failure, sqlite3.Error) as failure:
        print(f"{name}: FAILED: {failure}", flush=True)
        return False
    return True


def django():
    def migrate(project, *target):
        python(project, "django", "migrate", "--settings=settings", *target)

    def run(template):
        with copy_of(template) as project, following(project) as follower:
            migrate(project)
            follower.check()
            if query(project, f"SELECT 1 FROM {TABLE} WHERE id <= 200 AND (slug IS NULL OR stock <> id)"):
                raise Failure("RunPython has missed rows")

    runs = int(os.environ.get("RUNS") or 40)
    with copy_of(PROJECTS / "django_project") as template:
        migrate(template, "shop", "0001")
        fill(template)
        failed = sum(not passes(f"Django, run {nth}", run, template) for nth in range(runs))
    print(f"Django: {failed} of {runs} runs failed")
    return failed == 0


def alembic():
    def upgrade(project, version, is_filtered):
        variables = {"VERSION": str(version), "FILTER": "1" if is_filtered else ""}
        python(project, "alembic", "revision", "--autogenerate", "--rev-id", str(version), **variables)
        python(project, "alembic", "upgrade", "head", **variables)
        script = next((project / "versions").glob(f"{version}_*.py")).read_text()
        if is_filtered and "kvwatch_" in script:
            raise Failure("the filter lets tables of kvwatch through")

    def run(is_filtered, is_running):
        with copy_of(PROJECTS / "alembic_project") as project:
            (project / "versions").mkdir()
            upgrade(project, 1, is_filtered)
            fill(project)
            # Version 2 adds a column. Version 3 drops one, for which Alembic rebuilds the table.
            for version in (2, 3):
                with following(project) as follower:
                    if is_running:
                        upgrade(project, version, is_filtered)
                        follower.wait("inserts keep failing", lambda _: accepts_inserts(project))
                        follower.check()
                if not is_running:
                    upgrade(project, version, is_filtered)
                    if is_filtered:
                        insert(project)
            with following(project):
                pass

    results = []
    for is_filtered in (True, False):
        for is_running in (True, False):
            name = f"Alembic {'with' if is_filtered else 'without'} the filter"
            name += f", follower {'running' if is_running else 'stopped'}"
            results.append(passes(name, run, is_filtered, is_running))
    print(f"Alembic: {results.count(False)} of {len(results)} cases failed")
    return all(results)


def peewee() -> bool:
    def migrate(project: Path, step: str) -> None:
        python(project, "migrations", step)

    def run(is_running: bool) -> None:
        with copy_of(PROJECTS / "peewee_project") as project:
            migrate(project, "create")
            fill(project)
            for column in ("note", "code"):
                with following(project) as follower:
                    if is_running:
                        migrate(project, column)
                        follower.check()
                if not is_running:
                    migrate(project, column)
                    insert(project)
            # A rebuild of the table would have dropped the triggers.
            if not query(project, "SELECT 1 FROM sqlite_master WHERE type = 'trigger' AND tbl_name = ?", TABLE):
                raise Failure("the table has lost its triggers")
            with following(project):
                if query(project, f"SELECT * FROM {TABLE}")[0].keys() != {"id", "name"}:
                    raise Failure("the columns are still there")

    results = [passes(f"peewee, follower {'running' if it else 'stopped'}", run, it) for it in (True, False)]
    print(f"peewee: {results.count(False)} of {len(results)} cases failed")
    return all(results)


def accepts_inserts(project):
    """Without the filter, Alembic drops the log. Inserts fail until a follower has restored it."""
    try:
        return insert(project)
    except sqlite3.OperationalError as error:
        if "kvwatch_" not in str(error):
            raise


CHECKS = {"django": django, "alembic": alembic, "peewee": peewee}
chosen = [name.lower() for name in sys.argv[2:]] or CHECKS
if not set(chosen) <= set(CHECKS):
    sys.exit(__doc__)
sys.exit(not all([CHECKS[name]() for name in chosen]))
