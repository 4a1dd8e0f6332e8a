"""The files in dist/, used outside the checkout and without Rust. `make dist-test` runs this."""

import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from unittest import mock

from browser import browser
from processes import CommandTest, eventually, free_port, is_listening

ROOT = Path(__file__).resolve().parent.parent
DIST = ROOT / "dist"
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
TARGET = f"{os.uname().machine}-unknown-linux-gnu"
LICENSES = ["LICENSE-APACHE", "LICENSE-MIT", "LICENSE-THIRD-PARTY"]


def code_block(page, containing):
    blocks = re.findall(r"^```\w+\n(.*?)^```", (ROOT / page).read_text(), re.DOTALL | re.MULTILINE)
    return next(block for block in blocks if containing in block)


class Packages(CommandTest):
    def setUp(self):
        super().setUp()
        self.set("port", 80)
        path = [str(self.directory / "venv/bin")]
        path += [directory for directory in os.get_exec_path() if not shutil.which("cargo", path=directory)]
        self.enterContext(mock.patch.dict(os.environ, PATH=os.pathsep.join(path), ETCDCTL_API="3"))
        shutil.copytree(DIST, self.directory / "dist")

    def shell(self, script):
        done = subprocess.run(["bash", "-ec", script], cwd=self.directory, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def documented(self, containing):
        return self.shell(code_block("docs/platforms.md", containing).replace("x86_64-unknown-linux-gnu", TARGET))

    def unpack(self, crate, program):
        """Finds a program through the templates that `cargo binstall` reads."""
        package = tomllib.loads((ROOT / crate / "Cargo.toml").read_text())["package"]
        values = {"name": package["name"], "target": TARGET, "bin": program, "binary-ext": ""}
        templates = package["metadata"]["binstall"]

        def expand(template):
            return re.sub(r"{ (\S+) }", lambda name: values[name[1]], template)

        self.shell(f"tar -xzf dist/{expand(templates['pkg-url'].rpartition('/')[2])}")
        return self.directory / expand(templates["bin-dir"])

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
        self.documented("npm install")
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
        program = code_block("packaging/npm/README.md", "LiveMap")
        (self.directory / "app/src/main.ts").write_text(program.replace("http://127.0.0.1:8080", url))
        self.shell("cd app; npm install --no-audit ../dist/kvwatch-*.tgz; npm run build")
        self.start(sys.executable, "-m", "http.server", "--bind", "127.0.0.1", "--directory", self.directory / "app/dist", port)
        eventually(lambda: is_listening(port))

        def text():
            return browser().execute_script("return document.body.textContent")

        browser().get(origin)
        eventually(lambda: text() == "port=80", text)
        self.set("port", 443)
        eventually(lambda: text() == "port=443", text)
