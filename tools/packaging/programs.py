"""The wheel, the archives and the npm package for one platform, from one build. They go into dist/."""

import argparse
import json
import os
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import tomllib
from pathlib import Path

import licenses

PACKAGING = Path(__file__).resolve().parent
ROOT = PACKAGING.parents[1]
DIST = ROOT / "dist"
BUILD = ROOT / "target"
# Each shell looks for its own file name.
COMPLETIONS = {"bash": "{}.bash", "fish": "{}.fish", "powershell": "_{}.ps1", "zsh": "_{}"}


def stage(name: str, crate: str, notices: str) -> Path:
    """Returns a new directory with the crate's README and all licences."""
    directory = BUILD / name
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    for file in [ROOT / crate / "README.md", *ROOT.glob("LICENSE-*")]:
        shutil.copy(file, directory)
    (directory / "LICENSE-THIRD-PARTY").write_text(notices, encoding="utf-8")
    return directory


def has_server(target: str) -> bool:
    """The server needs a Unix system. It is untested with musl."""
    return "windows" not in target and "musl" not in target


def build_wheel(directory: Path, target: str, profile: str) -> Path:
    """Compiles the programs and writes the wheel. Returns the directory of the programs."""
    shutil.copy(PACKAGING / "pyproject.toml", directory)
    tools = sysconfig.get_path("scripts")
    command = [os.path.join(tools, "maturin"), "build", "--profile", profile, "--locked", "--target", target]
    command += ["--target-dir", str(BUILD), "--out", str(DIST)]
    environment = dict(os.environ)
    if "linux" in target:
        policy = "musllinux_1_1" if "musl" in target else "manylinux_2_17"
        command += ["--zig", "--compatibility", policy, "--auditwheel", "check"]
        environment["CARGO_ZIGBUILD_PYTHON_PATH"] = sys.executable
    if "windows" in target:
        # Otherwise users must install the Visual C++ runtime.
        environment["RUSTFLAGS"] = "-C target-feature=+crt-static"
    if has_server(target):
        environment["CARGO"] = str(PACKAGING / "cargo-with-server")
    subprocess.run(command, cwd=directory, env=environment, check=True)
    return BUILD / target / ("debug" if profile == "dev" else profile)


def write_completions(program: Path, directory: Path) -> None:
    directory.mkdir()
    for shell, name in COMPLETIONS.items():
        script = subprocess.check_output([program, "completions", shell])
        if shell == "bash":
            # clap_complete spells a hyphen in the program's name in two ways, so no subcommand would match.
            script = script.replace(b"kvwatch__subcmd__server", b"kvwatch__server")
        (directory / name.format(program.stem)).write_bytes(script)


def owned_by_root(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    """When root unpacks an archive, the files keep their owner."""
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = "root"
    return entry


def compress(directory: Path, file_name: str, root: str) -> None:
    with tarfile.open(DIST / file_name, "w:gz", compresslevel=6) as archive:
        archive.add(directory, root, filter=owned_by_root)


def write_archive(program: Path, directory: Path) -> None:
    shutil.copy(program, directory)
    write_completions(program, directory / "completions")
    compress(directory, f"{directory.name}.tar.gz", directory.name)


def npm_manifest(target: str) -> dict[str, object]:
    """Describes the platform's package. npm installs only the optional package whose os, cpu and libc match."""
    architecture, _vendor, system, *abi = target.split("-")
    system = {"windows": "win32"}.get(system, system)
    cpu = {"x86_64": "x64", "aarch64": "arm64"}.get(architecture, architecture)
    platform = f"{system}-{cpu}-{abi[0]}" if system == "linux" else f"{system}-{cpu}"
    parent = json.loads((PACKAGING / "npm/package.json").read_text(encoding="utf-8"))
    workspace = tomllib.loads((ROOT / "Cargo.toml").read_text(encoding="utf-8"))["workspace"]
    manifest = {
        "name": f"@kvwatch/cli-{platform}",
        "version": workspace["package"]["version"],
        "description": f"The kvwatch command for {target}. Install the package `kvwatch`, which selects it.",
        "license": parent["license"],
        "repository": parent["repository"],
        "os": [system],
        "cpu": [cpu],
        # Yarn would keep the program in a zip file, where it cannot run.
        "preferUnplugged": True,
        "publishConfig": {"access": "public"},
    }
    if system == "linux":
        manifest["libc"] = ["musl" if "musl" in target else "glibc"]
    return manifest


def write_npm_package(program: Path, directory: Path, target: str) -> None:
    manifest = npm_manifest(target)
    shutil.copy(program, directory)
    (directory / "package.json").write_text(json.dumps(manifest, indent=2) + "\n", encoding="utf-8")
    # The file name and the layout of `npm pack`.
    name = str(manifest["name"]).removeprefix("@").replace("/", "-")
    compress(directory, f"{name}-{manifest['version']}.tgz", "package")


def collect_notices(target: str) -> str:
    notices = licenses.collect(["kvwatch-cli", "kvwatch-server"] if has_server(target) else ["kvwatch-cli"])
    if "musl" in target:
        # A static program contains the C library.
        text = (Path(sysconfig.get_path("platlib")) / "ziglang/lib/libc/musl/COPYRIGHT").read_text(encoding="utf-8")
        notices += "\n" + licenses.section(["musl, the C library (MIT)"], text.strip())
    return notices


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--musl", action="store_true", help="on Linux, build a static command instead")
    parser.add_argument("--profile", default="release", help="the Cargo profile")
    arguments = parser.parse_args()

    os.chdir(ROOT)
    target = subprocess.check_output(["rustc", "--print", "host-tuple"], text=True).strip()
    if arguments.musl:
        target = target.replace("-linux-gnu", "-linux-musl")
    notices = collect_notices(target)
    programs = build_wheel(stage("wheel", "cli", notices), target, arguments.profile)

    # `package.metadata.binstall` in each crate's manifest describes these names.
    command = programs / ("kvwatch.exe" if "windows" in target else "kvwatch")
    write_archive(command, stage(f"archives/kvwatch-cli-{target}", "cli", notices))
    write_npm_package(command, stage("npm", "cli", notices), target)
    if has_server(target):
        write_archive(programs / "kvwatch-server", stage(f"archives/kvwatch-server-{target}", "server", notices))


if __name__ == "__main__":
    main()
