"""The examples of the manual. manual/README.md explains how a page marks them."""

import re
import shutil

import pytest
from manual.output import Match, compare
from manual.pages import ROOT, pages
from manual.runner import run_page


@pytest.mark.parametrize("page", pages())
def test_examples(page):
    if page == "docs/browser/README.md" and not shutil.which("node"):
        pytest.skip("needs Node 20 or newer")  # In CI, `make js` fails without it.
    run_page(page, (ROOT / page).read_text())


def test_indexes_list_every_page():
    """A book's first page lists its pages, and the manual's first page lists the rest."""
    unlisted = []
    for page in ROOT.glob("docs/**/*.md"):
        index = next(folder / "README.md" for folder in page.parents if folder / "README.md" != page and (folder / "README.md").exists())
        if f"]({page.relative_to(index.parent)}" not in index.read_text():
            unlisted.append(page)
    assert unlisted == []


def test_troubleshooting_quotes_messages_of_the_code():
    crates = ["adapters", "cli", "core", "databases/*", "etcd", "http", "server"]
    files = [file for crate in crates for file in ROOT.glob(f"{crate}/src/**/*.rs") if file.stem != "tests"]
    code = "".join(file.read_text().split("\nmod tests {")[0] for file in files)
    # Removes comments, joins continued strings, and writes placeholders as the page does.
    code = re.sub(r"\{[\w:?#.]*\}", "...", re.sub(r"(?m)^ *//.*|\\\n\s*", "", code))
    text = "\n".join(page.read_text() for page in ROOT.glob("docs/**/troubleshooting.md"))
    tables = re.findall(r"\| message \|.*\n.*\n((?:\|.*\n)+)", text)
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


def console(command, *lines, mark=""):
    return "\n".join([f"<!-- test: {mark} -->" if mark else "", "```console", f"$ {command}", *lines, "```", ""])


@pytest.mark.parametrize("lines", [[], ["2", "3"], ["1", "3"], ["1", "2"], ["...", "2"], ["2", "..."], ["1", "...", "2"]], ids=str)
def test_extra_lines_fail(lines):
    block = "\n".join(["```sh", "seq 3", "```", "<!-- test: output -->", "```text", *lines, "```"])
    for text in [console("seq 3", *lines), console("seq 3 >&2", *lines), block]:
        with pytest.raises(AssertionError, match="expected:"):
            run_page("page.md", text)


@pytest.mark.parametrize("lines", [["1", "2", "3"], ["..."], ["...", "3"], ["1", "...", "3"], ["1", "..."], ["1", "...", "2", "3"]], ids=str)
def test_mark_stands_for_omitted_lines(lines):
    run_page("page.md", console("seq 3", *lines))
    run_page("page.md", console("seq 3; sleep infinity", *lines, mark="live 3"))


def test_only_shown_output_is_compared():
    run_page("page.md", "<!-- test: run seq 3 -->\n```sh\nseq 3\n```")


@pytest.mark.parametrize("lines", [[], ["2", "3"], ["1", "3"], ["1", "2"]], ids=str)
def test_extra_lines_of_live_commands_fail(lines):
    with pytest.raises(AssertionError, match="expected:"):
        run_page("page.md", console("seq 3; sleep infinity", *lines, mark="live 1"))


def test_live_output_ends_with_its_command():
    command = "trap 'echo 2; exit' TERM; echo 1; mkfifo idle; while :; do read -rt 0.05 <> idle || :; done"
    run_page("page.md", console(command, "1", "...", mark="live 1"))
    with pytest.raises(AssertionError, match=r"\[stdout\]\n1\n2"):
        run_page("page.md", console(command, "1", mark="live 1"))


def test_server_output_includes_later_sections():
    # The comment makes it a server.
    command = "echo listening on; eventually 'test -e go'; echo later; touch done; sleep infinity  # kvwatch serve"
    later = "# Next\n<!-- test: run touch go; eventually 'test -e done' -->"
    run_page("page.md", console(command, "listening on", "...") + later)
    with pytest.raises(AssertionError, match=r"listening on\nlater"):
        run_page("page.md", console(command, "listening on") + later)


@pytest.mark.parametrize(("shown", "stdout", "stderr", "match"), [
    ("a b x", "a\nb\n", "x\n", Match.WHOLE),
    ("a x b", "a\nb\n", "x\n", Match.WHOLE),
    ("x a b", "a\nb\n", "x\n", Match.WHOLE),
    ("b a x", "a\nb\n", "x\n", Match.NONE),
    ("a b", "a\nb\n", "x\n", Match.NONE),
    # The first `a` must be that of stderr.
    ("a x a b", "a\nb\n", "a\nx\n", Match.WHOLE),
    ("x a", "a\n", "", Match.PARTIAL),
    ("a b", "a\n", "", Match.PARTIAL),
    ("a...", "ab\nac\n", "", Match.NONE),
    ("a", "a \r\n\n", "", Match.WHOLE),
    ("a", " a\n", "", Match.NONE),
    ("a b", "a\n\nb\n", "", Match.NONE),
    ("a  ...", "a\n\n", "", Match.WHOLE),
    ("a", "a\n", "kvwatch: the source is live again\n", Match.WHOLE),
])
def test_compares_each_stream_in_its_order(shown, stdout, stderr, match):
    assert compare(shown.split(" "), stdout, stderr) == match
