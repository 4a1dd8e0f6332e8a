"""The run of one page, from top to bottom."""

import re
import shlex
from collections import defaultdict

from manual.pages import ROOT, Block, Command, Directive, Heading, Step, commands, parse
from manual.sandbox import Sandbox
from manual.shell import Job

RUST = ("rust", "rust,ignore")
SERVER = r"\bkvwatch serve\b(?![\s\S]*--explain)|\bkvwatch-server( -|$)|^etcd -"
# Commands that do not end, and what each prints when it is ready.
LIVE = {
    SERVER: "listening on|ready to serve client requests",
    r"\bkvwatch (tail|run)\b": "watching from",
    r"\bcurl (.* )?-\w*N": r"event: |\{",
    r"\betcdctl (.* )?watch ": "",
}
ETCD = """etcd --data-dir .etcd --listen-client-urls http://{0} --advertise-client-urls http://{0} \
  --listen-peer-urls http://127.0.0.1:2380 --heartbeat-interval 10 --election-timeout 100"""


def check_is_tested(block: Block, page: str, text: str) -> None:
    """Fails unless something runs the block, or the page says why nothing can."""
    marks = block.marks
    if "by" in marks:
        assert page in (ROOT / marks["by"]).read_text(), f"{marks['by']} does not read {page}"
    elif "skip" in marks:
        assert marks["skip"], "`test: skip` needs a reason"
    elif "file" in marks:
        assert text.count(marks["file"].split("/")[-1]) > 1, f"nothing uses {marks['file']}"
    elif not marks.keys() & {"diagram", "output"}:
        is_tested = block.language in (*RUST, "sh", "console") and not block.text.startswith("#!/")
        assert is_tested, f"nothing tests the block at {page}:{block.line}: see tests/command/manual/README.md"


def check_build_command(command: str) -> None:
    """Builds take minutes, so this checks only their names. `make release-check` and examples/tests run them."""
    if target := re.match(r"make ([\w-]+)", command):
        makefiles = [ROOT / "Makefile", *ROOT.glob("tools/make/*.mk")]
        assert any(f"\n{target[1]}:" in file.read_text() for file in makefiles), f"no such target: {command}"
    elif name := re.search(r"--example ([\w-]+)", command):
        manifests = [*ROOT.glob("examples/**/Cargo.toml"), *ROOT.glob("databases/*/Cargo.toml")]
        is_listed = any(f'name = "{name[1]}"' in manifest.read_text() for manifest in manifests)
        assert is_listed or any(ROOT.glob(f"databases/*/examples/{name[1]}*")), f"no such example: {command}"
    else:
        assert re.match("cargo (add|install|test) ", command), f"nothing tests `{command}`"


class Runner:
    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox = sandbox
        self.servers: dict[str, Job] = {}
        self.followers: list[Job] = []
        self.jobs: list[Job] = []
        # The output of a live command may depend on the commands below it, so the end of the section awaits it.
        self.pending: list[tuple[Job, list[str]]] = []
        # That output is complete only when the command has stopped, which may be several sections later.
        self.awaited: dict[Job, list[list[str]]] = defaultdict(list)

    def step(self, step: Step) -> None:
        match step:
            case Heading():
                self.end_section()
            case Block():
                self.block(step)
            case Directive(name="run"):
                for command in commands(step.argument):
                    self.command(command, {})
            case Directive(name="await"):
                live = [job for job in self.jobs if job.is_live]
                live[-1].expect_pattern(re.escape(step.argument))
            case Directive(name="stop"):
                self.end_section()
                while self.servers:
                    self.stop(self.servers.popitem()[1])
            case Directive(name="replace"):
                shown, actual = shlex.split(step.argument)
                self.sandbox.replacements[shown] = actual
            case Directive(name="postgres"):
                self.sandbox.start_postgres(*step.argument.split())
            case Directive(name="provider"):
                self.sandbox.start_provider()
            case Directive(name="etcd"):
                line = self.sandbox.localize(ETCD.format(step.argument or "127.0.0.1:2379"))
                self.start(line, is_live=True).expect_pattern(LIVE[SERVER])
            case _:
                raise AssertionError(f"unknown directive: {step}")

    def block(self, block: Block) -> None:
        marks = block.marks
        if block.language in RUST or marks.keys() & {"by", "diagram", "skip"}:
            return
        if "file" in marks:
            self.sandbox.write(marks["file"], self.sandbox.localize(block.text))
        elif "output" in marks:
            self.expect([job for job in self.jobs if marks["output"] in job.command][-1], block.text.splitlines())
        elif block.language == "console":
            for command in commands(block.text, "$ "):
                if job := self.command(command, marks):
                    self.expect(job, command.output)
        else:
            for command in commands(block.text):
                self.command(command, marks)

    def command(self, command: Command, marks: dict[str, str]) -> Job | None:
        """Runs a command until it has ended or is ready. Returns `None` for a build command, which does not run."""
        if re.match("(cargo|make) ", command.text):
            assert not command.output, "the output of a build command needs `test: by`"
            check_build_command(command.text)
            return None
        line = self.sandbox.localize_command(f"{marks.get('after', '')} {command.text}".strip())
        kind = next((pattern for pattern in LIVE if re.search(pattern, line)), None)
        has_end = kind is None or "status" in marks or re.search(r"--(once|help|version)\b", line)
        if has_end and "live" not in marks:
            job = self.start(line, is_live=False)
            job.expect_status(int(marks.get("status", 0)))
        else:
            job = self.start_server(line) if kind == SERVER else self.start_follower(line)
            job.expect_pattern(re.escape(marks["live"]) if "live" in marks else LIVE[str(kind)])
        return job

    def start(self, line: str, is_live: bool) -> Job:
        job = Job(line, self.sandbox.env, is_live)
        self.sandbox.callback(job.stop)
        self.jobs.append(job)
        return job

    def start_follower(self, line: str) -> Job:
        self.followers.append(self.start(line, is_live=True))
        return self.followers[-1]

    def start_server(self, line: str) -> Job:
        listen = re.search(r"--listen(?:-client-urls)?[ =]\S*:(\d+)", line)
        port = listen[1] if listen else self.sandbox.port("2379")
        if port in self.servers:
            self.end_section()
            self.stop(self.servers[port])
        self.servers[port] = self.start(line, is_live=True)
        return self.servers[port]

    def expect(self, job: Job, lines: list[str]) -> None:
        lines = [self.sandbox.localize(line) for line in lines]
        if job in [*self.followers, *self.servers.values()]:
            self.pending.append((job, lines))
        else:
            job.expect_lines(lines)

    def stop(self, job: Job) -> None:
        assert not job.process.poll(), f"a live command has failed:\n{job}"
        job.stop()
        for lines in self.awaited.pop(job, []):
            job.expect_lines(lines)

    def end_section(self) -> None:
        while self.pending:
            job, lines = self.pending.pop(0)
            job.await_lines(lines)
            self.awaited[job].append(lines)
        while self.followers:
            self.stop(self.followers.pop())


def run_page(page: str, text: str) -> None:
    steps = parse(text)
    for step in steps:
        if isinstance(step, Block):
            check_is_tested(step, page, text)
    with Sandbox() as sandbox:
        runner = Runner(sandbox)
        for step in [*steps, Directive(text.count("\n"), "stop", "")]:
            try:
                runner.step(step)
            except AssertionError as error:
                raise AssertionError(f"{page}:{step.line}: {error}") from None
