"""The pages of the manual, as lists of headings, directives and code blocks."""

import re
from dataclasses import dataclass, field
from pathlib import Path

from markdown_it import MarkdownIt

ROOT = Path(__file__).resolve().parents[3]
PATTERNS = ["README.md", "SECURITY.md", "*/README.md", "databases/*/README.md", "docs/**/*.md"]
# These directives describe the next block. All others act where they stand.
MARKS = {"after", "by", "diagram", "file", "live", "output", "skip", "status"}


@dataclass
class Heading:
    line: int


@dataclass
class Directive:
    line: int
    name: str
    argument: str


@dataclass
class Block:
    line: int
    language: str
    text: str
    marks: dict[str, str]


@dataclass
class Command:
    text: str
    output: list[str] = field(default_factory=list)


Step = Heading | Directive | Block


def pages() -> list[str]:
    paths = [path for pattern in PATTERNS for path in ROOT.glob(pattern) if not path.is_symlink()]
    return sorted({str(path.relative_to(ROOT)) for path in paths})


def parse(text: str) -> list[Step]:
    steps: list[Step] = []
    marks: dict[str, str] = {}
    for token in MarkdownIt().parse(text):
        line = token.map[0] + 1 if token.map else 0
        if token.type == "heading_open":
            steps.append(Heading(line))
        elif token.type in ("fence", "code_block"):
            steps.append(Block(line, token.info.split(",")[0], token.content, marks))
            marks = {}
        elif token.type == "html_block":
            for name, argument in re.findall(r"<!-- test: (\w+)\s*(.*?)\s*-->", token.content, re.DOTALL):
                if name in MARKS:
                    marks[name] = argument
                else:
                    steps.append(Directive(line, name, argument))
    return steps


def example(page: str, containing: str) -> str:
    """Returns the only block of a page that contains this text, for a test that runs it."""
    blocks = [step.text for step in parse((ROOT / page).read_text()) if isinstance(step, Block)]
    found = [text for text in blocks if containing in text]
    assert len(found) == 1, f"{len(found)} blocks of {page} contain {containing!r}"
    return found[0]


def is_complete(command: str) -> bool:
    if heredoc := re.search(r"(?<!<)<< ?'?(\w+)", command):
        return command.endswith(f"\n{heredoc[1]}")
    unquoted = re.sub(r"""\\.|'[^']*'|"(\\.|[^"\\])*"|\s#[^\n]*""", "_", command, flags=re.DOTALL)
    return not re.search(r"""['"]|(\\|\||&&)\Z""", unquoted)


def commands(text: str, prompt: str = "") -> list[Command]:
    """Splits a block into commands. Lines without the prompt are output."""
    found: list[Command] = []
    for line in text.splitlines():
        if found and not is_complete(found[-1].text):
            found[-1].text += f"\n{line}"
        elif not line.startswith(prompt):
            found[-1].output.append(line)
        elif line.strip() and not line.startswith("#"):
            found.append(Command(line.removeprefix(prompt)))
    return found
