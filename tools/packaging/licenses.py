"""The licence texts of the crates in a program. `python3 licenses.py PACKAGE...` prints them."""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

Crate = dict[str, Any]

LICENSE_FILE = re.compile(r"(licen[cs]e|unlicense|copying|copyright|notice)(?!.*\.rs$)", re.IGNORECASE)
INTRODUCTION = """\
The programs of kvwatch contain the Rust standard library (MIT OR Apache-2.0), SQLite (public domain)
and the crates below. Not every program contains every crate.
"""


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked", "--quiet"], encoding="utf-8")


def linked_crates(packages: list[str]) -> list[Crate]:
    # `cargo metadata` alone would include the features and dependencies of the tests.
    selection = [f"--package={package}" for package in packages]
    tree = cargo("tree", "--edges=normal,no-proc-macro", "--prefix=none", *selection)
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    crates = json.loads(cargo("metadata", "--format-version=1"))["packages"]
    return [crate for crate in crates if crate["source"] and (crate["name"], crate["version"]) in linked]


def texts(crate: Crate) -> list[str]:
    # Bundled C code has its licence in a subdirectory.
    paths = sorted(Path(crate["manifest_path"]).parent.rglob("*"))
    files = [path for path in paths if LICENSE_FILE.match(path.name) and path.is_file()]
    if files:
        return [file.read_text(encoding="utf-8", errors="replace").strip() for file in files]
    if not re.fullmatch(r"(MIT|Apache-2\.0|/| OR )+", crate["license"] or ""):
        sys.exit(f"{crate['name']} has no licence file: add the text of {crate['license']} in {__file__}")
    authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
    return [f"By {authors}.\nThe crate has no licence file. LICENSE-MIT and LICENSE-APACHE have the terms."]


def section(names: list[str], text: str) -> str:
    return "\n".join(["=" * 80, *names, "-" * 80, text, ""])


def collect(packages: list[str]) -> str:
    """Returns each distinct text once, below the names of its crates."""
    users = defaultdict(set)
    for crate in linked_crates(packages):
        for text in texts(crate):
            users[text].add(f"{crate['name']} {crate['version']} ({crate['license']})")
    sections = [section(sorted(names), text) for text, names in users.items()]
    return "\n".join([INTRODUCTION, *sections])


if __name__ == "__main__":
    sys.stdout.buffer.write(collect(sys.argv[1:]).encode())
