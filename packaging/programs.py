"""The wheel and the archives for this machine's platform, from one release build. They go into dist/."""

import os
import shutil
import subprocess
import sys
import sysconfig
import tarfile
from pathlib import Path

import licenses

PACKAGING = Path(__file__).resolve().parent
ROOT = PACKAGING.parent
DIST = ROOT / "dist"
BUILD = ROOT / "target"
# The server needs a Unix system.
IS_UNIX = os.name == "posix"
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


def build_wheel(directory: Path, target: str) -> Path:
    """Compiles the programs and writes the wheel. Returns the directory of the programs."""
    shutil.copy(PACKAGING / "pyproject.toml", directory)
    tools = sysconfig.get_path("scripts")
    command = [os.path.join(tools, "maturin"), "build", "--release", "--locked", "--target", target]
    command += ["--target-dir", str(BUILD), "--out", str(DIST)]
    environment = dict(os.environ)
    if sys.platform == "linux":
        command += ["--zig", "--compatibility", "manylinux_2_17", "--auditwheel", "check"]
        environment["CARGO_ZIGBUILD_PYTHON_PATH"] = sys.executable
    if IS_UNIX:
        environment["CARGO"] = str(PACKAGING / "cargo-with-server")
    else:
        # Otherwise users must install the Visual C++ runtime.
        environment["RUSTFLAGS"] = "-C target-feature=+crt-static"
    subprocess.run(command, cwd=directory, env=environment, check=True)
    return BUILD / target / "release"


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


def write_archive(program: Path, directory: Path) -> None:
    shutil.copy(program, directory)
    write_completions(program, directory / "completions")
    with tarfile.open(DIST / f"{directory.name}.tar.gz", "w:gz", compresslevel=6) as archive:
        archive.add(directory, directory.name, filter=owned_by_root)


def main() -> None:
    os.chdir(ROOT)
    target = subprocess.check_output(["rustc", "--print", "host-tuple"], text=True).strip()
    notices = licenses.collect(["kvwatch-cli", "kvwatch-server"] if IS_UNIX else ["kvwatch-cli"])
    programs = build_wheel(stage("wheel", "cli", notices), target)

    # `package.metadata.binstall` in each crate's manifest describes these names.
    command = programs / ("kvwatch" if IS_UNIX else "kvwatch.exe")
    write_archive(command, stage(f"archives/kvwatch-cli-{target}", "cli", notices))
    if IS_UNIX:
        write_archive(programs / "kvwatch-server", stage(f"archives/kvwatch-server-{target}", "server", notices))


if __name__ == "__main__":
    main()
