"""The files in dist/, used outside the checkout and without Rust. `make dist-test` runs this."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import threading
import tomllib
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest import mock
from urllib.parse import unquote
from urllib.request import urlopen

from browser import browser
from processes import LIMIT, CommandTest, eventually, free_port, is_listening

ROOT = Path(__file__).resolve().parents[2]
DIST = ROOT / "dist"
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
MACHINE = os.uname().machine
TARGET = f"{MACHINE}-unknown-linux-gnu"
MUSL_TARGET = f"{MACHINE}-unknown-linux-musl"
NPM_PACKAGE = "cli-linux-x64" if MACHINE == "x86_64" else "cli-linux-arm64"
WITHOUT_GLIBC = "process.report.getReport = () => ({ header: {} })"
LICENSES = ["LICENSE-APACHE", "LICENSE-MIT", "LICENSE-THIRD-PARTY"]


def code_block(page, containing):
    blocks = re.findall(r"^```\w+\n(.*?)^```", (ROOT / page).read_text(), re.DOTALL | re.MULTILINE)
    return next(block for block in blocks if containing in block)


class Registry(SimpleHTTPRequestHandler):
    """An npm registry that has the packages in dist/."""

    def __init__(self, *arguments):
        super().__init__(*arguments, directory=DIST)

    def do_GET(self):
        name = unquote(self.path[1:])
        file = DIST / f"{name.removeprefix('@').replace('/', '-')}-{VERSION}.tgz"
        if not file.exists():
            super().do_GET()
            return
        with tarfile.open(file) as archive:
            manifest = json.load(archive.extractfile("package/package.json"))
        manifest["dist"] = {"tarball": f"http://{self.headers['Host']}/{file.name}"}
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"name": name, "dist-tags": {"latest": VERSION}, "versions": {VERSION: manifest}}).encode())


class PackageTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.set("port", 80)
        path = [str(self.directory / "venv/bin")]
        path += [directory for directory in os.get_exec_path() if not shutil.which("cargo", path=directory)]
        self.enterContext(mock.patch.dict(os.environ, PATH=os.pathsep.join(path), ETCDCTL_API="3"))
        shutil.copytree(DIST, self.directory / "dist")
        registry = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Registry))
        threading.Thread(target=registry.serve_forever).start()
        self.addCleanup(registry.shutdown)
        self.registry = f"http://127.0.0.1:{registry.server_port}"

    def shell(self, script):
        done = subprocess.run(["bash", "-ec", script], cwd=self.directory, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def documented(self, containing):
        script = code_block("docs/platforms.md", containing)
        return self.shell(script.replace("x86_64-unknown-linux-gnu", TARGET).replace("cli-linux-x64", NPM_PACKAGE))

    def unpack(self, crate, program, target=TARGET):
        """Finds a program through the templates that `cargo binstall` reads."""
        package = tomllib.loads((ROOT / crate / "Cargo.toml").read_text())["package"]
        values = {"name": package["name"], "target": target, "bin": program, "binary-ext": ""}
        templates = package["metadata"]["binstall"]

        def expand(template):
            return re.sub(r"{ (\S+) }", lambda name: values[name[1]], template)

        self.shell(f"tar -xzf dist/{expand(templates['pkg-url'].rpartition('/')[2])}")
        return self.directory / expand(templates["bin-dir"])

    def assert_serves_changes(self, server):
        url = server.line().split()[-1]
        with urlopen(f"{url}v1/watch?prefix=settings/&state=true", timeout=LIMIT) as lines:
            self.assertTrue(any(b"settings/port" in line for line in lines))
            self.set("host", "example")
            self.assertTrue(any(b"settings/host" in line for line in lines))


class Packages(PackageTest):
    def serve_settings(self, *flags):
        server = self.start(self.unpack("cli", "kvwatch"), "serve", self.file, "--table", "settings", "--listen", 0, *flags)
        return server.line().split()[-1]

    def test_checksums_cover_every_file(self):
        checked = re.findall(r"(.*): OK", self.documented("SHA256SUMS"))
        self.assertCountEqual([*checked, "SHA256SUMS"], os.listdir(DIST))

    def test_packages_have_one_version(self):
        for suffix in ["whl", "tgz", "crate"]:
            versions = {re.search(r"-(\d+\.\d+\.\d+)", file.name)[1] for file in DIST.glob(f"*.{suffix}")}
            self.assertEqual(versions, {VERSION.partition("-")[0]}, suffix)
        self.assertIn(VERSION, self.documented("tar -xzf").split())
        self.assertIn(VERSION, self.shell(f"{self.unpack('server', 'kvwatch-server')} --version").split())

    def test_wheel_prints_rows(self):
        self.shell(f"'{sys.executable}' -m venv venv")
        self.documented("pip install")
        lines = self.shell(f"venv/bin/kvwatch tail '{self.file}' --table settings --once").splitlines()
        self.assertIn({"name": "port", "value": 80}, [json.loads(line).get("row") for line in lines])
        licenses = self.directory.glob("venv/lib/*/site-packages/kvwatch-*/licenses/*")
        self.assertCountEqual([file.name for file in licenses], LICENSES)

    def test_archives_have_licences_and_completions(self):
        for crate, name, command in [("cli", "kvwatch", "serve"), ("server", "kvwatch-server", "restore")]:
            directory = self.unpack(crate, name).parent
            self.assertCountEqual([file.name for file in directory.glob("LICENSE*")], LICENSES)
            self.assertRegex((directory / "LICENSE-THIRD-PARTY").read_text(), r"\nring \d")
            complete = f"$(complete -p {name} | grep -o ' _[^ ]*') {name} --he {command}"
            typing = f"COMP_WORDS=({name} {command} --he); COMP_CWORD=2; {complete}; echo $COMPREPLY"
            self.assertIn("--help", self.shell(f"source {directory}/completions/{name}.bash; {typing}"))

    def test_programs_need_only_an_old_glibc(self):
        for program in [self.unpack("cli", "kvwatch"), self.unpack("server", "kvwatch-server")]:
            headers = self.shell(f"readelf --dynamic --version-info {program}")
            self.assertLessEqual(max(map(int, re.findall(r"GLIBC_2\.(\d+)", headers))), 17)
            for library in re.findall(r"NEEDED.*\[(.*)\]", headers):
                self.assertRegex(library, r"^(ld-linux.*|lib(c|dl|m|pthread|rt|util))\.so")

    def test_server_answers_etcdctl(self):
        server = self.start(self.unpack("server", "kvwatch-server"), "--data", self.directory / "data", "--listen", "127.0.0.1:0")
        address = re.search(r"listening on (\S+)", server.line())[1]
        etcdctl = f"etcdctl --endpoints {address} --dial-timeout 60s --command-timeout 60s"
        self.assertEqual(self.shell(f"{etcdctl} put port 80; {etcdctl} get port").split(), ["OK", "port", "80"])

    def test_node_gets_the_state(self):
        (self.directory / "package.json").write_text("{}")
        (self.directory / ".npmrc").write_text(f"registry={self.registry}")
        self.assertIn(VERSION, self.documented("npm install").split())
        url = self.serve_settings()
        self.shell(f"curl -fsS {url}v1/kvwatch.js | cmp - node_modules/kvwatch/kvwatch.js")
        (self.directory / "main.mjs").write_text("""
            import { LiveMap, parseRow } from "kvwatch";
            const settings = new LiveMap(process.argv[2], { table: "settings", parse: parseRow });
            settings.addEventListener("change", () => console.log(settings.get("settings/port").value));
        """)
        self.assertEqual(self.start("node", self.directory / "main.mjs", url).line(), "80\n")

    def test_vite_project_shows_live_rows(self):
        port = free_port()
        origin = f"http://127.0.0.1:{port}"
        url = self.serve_settings("--allow-origin", origin)
        self.shell("npm create --yes vite@8 app -- --template vanilla-ts --no-interactive")
        program = code_block("tools/packaging/npm/README.md", "LiveMap")
        (self.directory / "app/src/main.ts").write_text(program.replace("http://127.0.0.1:8080", url))
        # This registry has no packages of platforms, and the module needs none.
        (self.directory / "app/.npmrc").write_text(f"@kvwatch:registry={self.registry}/empty/")
        self.shell(f"cd app; npm install --no-audit ../dist/kvwatch-{VERSION}.tgz; npm run build")
        self.assertEqual(list(self.directory.glob("app/node_modules/@kvwatch/*")), [])
        self.start(sys.executable, "-m", "http.server", "--bind", "127.0.0.1", "--directory", self.directory / "app/dist", port)
        eventually(lambda: is_listening(port))

        def text():
            return browser().execute_script("return document.body.textContent")

        browser().get(origin)
        eventually(lambda: text() == "port=80", text)
        self.set("port", 443)
        eventually(lambda: text() == "port=443", text)


class Musl(PackageTest):
    def test_musl_program_serves_in_an_empty_chroot(self):
        root = self.directory / "root"
        root.mkdir()
        shutil.copy(self.unpack("cli", "kvwatch", MUSL_TARGET), root)
        self.copy(self.file, root / "app.db")
        self.file = root / "app.db"
        # A user namespace lets any user change the root.
        chroot = ["unshare", *(["--map-root-user"] if os.geteuid() else []), "--root", root]
        server = self.start(*chroot, "/kvwatch", "serve", "/app.db", "--table", "settings", "--listen", 0)
        self.assert_serves_changes(server)
        self.assertEqual(server.terminate(), 0)

    def test_musl_wheel_has_a_static_program(self):
        flags = f"--no-index --find-links dist --no-deps --platform musllinux_1_1_{MACHINE} --target site"
        self.shell(f"'{sys.executable}' -m pip install {flags} kvwatch")
        self.assertIn(VERSION, self.shell("site/bin/kvwatch --version").split())
        self.assertNotRegex(self.shell("readelf --dynamic --program-headers site/bin/kvwatch"), "NEEDED|INTERP")
        [notices] = self.directory.glob("site/kvwatch-*/licenses/LICENSE-THIRD-PARTY")
        self.assertIn("musl as a whole is licensed", notices.read_text())


class Npx(PackageTest):
    """The path has only Node, npm and a shell. The registry has only the files of dist/."""

    def setUp(self):
        super().setUp()
        tools = self.directory / "tools"
        tools.mkdir()
        for name in ["node", "npm", "npx", "sh"]:
            (tools / name).symlink_to(shutil.which(name))
        self.environment = {
            "PATH": str(tools),
            "npm_config_registry": self.registry,
            "npm_config_cache": str(self.directory / "cache"),
            "npm_config_update_notifier": "false",
            "npm_config_audit": "false",
        }
        self.enterContext(contextlib.chdir(self.directory))
        self.launcher = self.directory / "node_modules/.bin/kvwatch"

    def execute(self, *line, status=0, env=None, input=""):
        environment = {**self.environment, **(env or {})}
        done = subprocess.run(line, env=environment, input=input, capture_output=True, text=True, timeout=LIMIT, check=False)
        self.assertEqual(done.returncode, status, done.stderr)
        return done.stdout + done.stderr

    def install(self, *flags):
        """Returns the packages of platforms that npm has chosen."""
        (self.directory / "package.json").write_text("{}")
        self.execute("npm", "install", "--ignore-scripts", "kvwatch", *flags)
        return [package.name for package in self.directory.glob("node_modules/@kvwatch/*")]

    def replace_program(self, script):
        [program] = self.directory.glob("node_modules/@kvwatch/*/kvwatch")
        program.write_text(f"#!/bin/sh\n{script}\n")
        return program

    def pretend(self, script):
        """Returns an environment in which Node runs this script first."""
        (self.directory / "pretend.cjs").write_text(script)
        return {"NODE_OPTIONS": "--require ./pretend.cjs"}

    def test_npx_serves_without_rust_or_python(self):
        line = ["npx", "--yes", "kvwatch", "serve", self.file, "--table", "settings", "--listen", 0]
        server = self.start(shutil.which("setsid"), *line, env=self.environment)
        group = server.process.pid
        try:
            self.assert_serves_changes(server)
        finally:
            # As Ctrl-C does. The pipes close only when the program has ended too.
            os.killpg(group, signal.SIGINT)
        server.wait()

    def test_npm_installs_only_the_glibc_package(self):
        self.assertEqual(self.install(), [f"{NPM_PACKAGE}-gnu"])
        self.assertIn(VERSION, self.execute("npx", "kvwatch", "--version").split())
        self.assertNotIn("hasInstallScript", (self.directory / "package-lock.json").read_text())
        licenses = self.directory.glob("node_modules/@kvwatch/*/LICENSE*")
        self.assertCountEqual([file.name for file in licenses], LICENSES)

    def test_musl_package_runs_with_either_libc(self):
        self.assertEqual(self.install("--libc", "musl"), [f"{NPM_PACKAGE}-musl"])
        for environment in [self.pretend(WITHOUT_GLIBC), {}]:
            self.assertIn(VERSION, self.execute(self.launcher, "--version", env=environment).split())

    def test_glibc_package_is_refused_on_musl(self):
        self.install()
        self.assertIn(f"{NPM_PACKAGE}-musl@{VERSION}", self.execute(self.launcher, status=1, env=self.pretend(WITHOUT_GLIBC)))

    def test_without_optional_packages_only_the_module_works(self):
        self.assertEqual(self.install("--omit", "optional"), [])
        self.execute("node", "--input-type", "module", "--eval", 'import { LiveMap } from "kvwatch"')
        message = self.execute(self.launcher, status=1)
        self.assertIn(f"{NPM_PACKAGE}-gnu@{VERSION}", message)
        self.execute(*re.search("Run `(.*?)`", message)[1].split())
        self.execute(self.launcher, "--version")

    def test_unsupported_platform_is_told_to_build(self):
        self.install()
        environment = self.pretend('Object.defineProperty(process, "arch", { value: "s390x" })')
        self.assertRegex(self.execute(self.launcher, status=1, env=environment), "linux on s390x.*\n.*cargo install")

    def test_damaged_or_outdated_package_is_explained(self):
        self.install()
        program = self.replace_program("")
        program.chmod(0o644)
        self.assertIn("not executable", self.execute(self.launcher, status=1))
        program.with_name("package.json").write_text('{ "version": "0.0.1" }')
        self.assertIn("not installed", self.execute(self.launcher, status=1))

    def test_arguments_input_and_status_pass_through(self):
        self.install()
        self.execute("npx", "kvwatch", "--no-such-flag", status=2)
        script = 'read -r line; printf "[%s]" "$line" "$@"; exit 7'
        line = ["npx", "kvwatch", "migrate", self.file, "--", "sh", "-c", script, "sh", "a b", "", "$HOME*"]
        self.assertIn("[typed][a b][][$HOME*]", self.execute(*line, input="typed\n", status=7))

    def test_signals_reach_the_program(self):
        self.install()
        names = ["INT", "TERM", "HUP", "QUIT", "USR1", "USR2"]
        traps = "".join(f"trap 'echo {name}' {name}; " for name in names)
        self.replace_program(f"{traps}echo ready; while test -e '{self.directory}/package.json'; do sleep 0.05; done; exit 9")
        launcher = self.start(self.launcher)
        try:
            self.assertEqual(launcher.line(), "ready\n")
            for name in names:
                launcher.process.send_signal(signal.Signals[f"SIG{name}"])
                self.assertEqual(launcher.line(), f"{name}\n")
        finally:
            (self.directory / "package.json").unlink()
        self.assertEqual(launcher.wait(), 9)
        self.assertEqual(launcher.messages, [])

    def test_launcher_dies_of_the_programs_signal(self):
        self.install()
        for number in [signal.SIGTERM, signal.SIGKILL, signal.SIGUSR1]:
            self.replace_program(f"kill -{int(number)} $$")
            self.assertEqual(self.execute(self.launcher, status=-number), "")

    def test_sigterm_shuts_the_server_down_gracefully(self):
        self.install()
        server = self.start(self.launcher, "serve", self.file, "--table", "settings", "--listen", 0)
        try:
            self.assert_serves_changes(server)
        finally:
            status = server.terminate()
        self.assertEqual(status, 0)
