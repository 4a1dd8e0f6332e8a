"""The examples of the manual. manual/README.md explains how a page marks them."""

import re
import shutil

import pytest
from manual.pages import ROOT, pages
from manual.runner import run_page


@pytest.mark.parametrize("page", pages())
def test_examples(page):
    if page == "README.md" and not shutil.which("node"):
        pytest.skip("needs Node 20 or newer")  # In CI, `make js` fails without it.
    run_page(page, (ROOT / page).read_text())


def test_index_lists_every_page():
    index = (ROOT / "docs/README.md").read_text()
    names = [page.removeprefix("docs/") for page in pages() if page.startswith("docs/")]
    assert [name for name in names if f"]({name}" not in index] == ["README.md"]


def test_troubleshooting_quotes_messages_of_the_code():
    crates = ["adapters", "cli", "core", "databases/*", "etcd", "http", "server"]
    files = [file for crate in crates for file in ROOT.glob(f"{crate}/src/**/*.rs") if file.stem != "tests"]
    code = "".join(file.read_text().split("\nmod tests {")[0] for file in files)
    # Removes comments, joins continued strings, and writes placeholders as the page does.
    code = re.sub(r"\{[\w:?#.]*\}", "...", re.sub(r"(?m)^ *//.*|\\\n\s*", "", code))
    tables = re.findall(r"\| message \|.*\n.*\n((?:\|.*\n)+)", (ROOT / "docs/troubleshooting.md").read_text())
    messages = [row.split("`")[1] for table in tables for row in table.splitlines()]
    assert messages
    assert [message for message in messages if message not in code] == []


@pytest.mark.parametrize(("text", "message"), [
    ("```js\nrun();\n```", "nothing tests the block"),
    ("<!-- test: file a.js -->\n```js\nrun();\n```", "nothing uses a.js"),
    ("<!-- test: by Makefile -->\n```js\nrun();\n```", "does not read"),
    ("<!-- test: skip -->\n```js\nrun();\n```", "needs a reason"),
    ("<!-- test: rnu true -->", "unknown directive"),
    ("```sh\nfalse && true\n```", "status 1 instead of 0"),
    ("```sh\nkvwatch serve --no-such-flag\n```", "unexpected argument"),
    ("```sh\nmake nothing\n```", "no such target"),
    ("```sh\necho http://host.example/\n```", "must not reach"),
    ("```console\n$ seq 2\n2\n1\n```", "expected:"),
    ("<!-- test: live -->\n```console\n$ echo 1\n2\n```", "expected:"),
])
def test_wrong_examples_fail(text, message):
    with pytest.raises(AssertionError, match=message):
        run_page("page.md", text)
