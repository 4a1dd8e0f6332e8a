"""The comparison of the lines that a page shows with the output of a command."""

import re
from enum import Enum, auto
from itertools import product

OMISSION = "..."
# The command says these when something has taken seconds. On a busy machine, that can happen in any example.
DELAY_MESSAGES = [
    "it is behind its store",
    "the source is live again",
    "a read held up all commits for",
    "the slot waits for the open write transactions",
    "waiting for the command to end",
]

# The number of used lines of stdout, and of stderr.
State = tuple[int, int]


class Match(Enum):
    WHOLE = auto()
    # Some of the shown lines are still to come.
    PARTIAL = auto()
    # No further output can make it match.
    NONE = auto()


def compare(shown: list[str], stdout: str, stderr: str) -> Match:
    """Checks whether the shown lines are an interleaving of all lines of both streams.

    Any interleaving passes, because scheduling may decide which one a terminal gets. Spaces at the end of a line, and
    empty lines at the end of a stream, do not count.
    """
    shown = split_lines("\n".join(shown).rstrip())
    output = split_lines(stdout)
    errors = [line for line in split_lines(stderr) if not any(message in line for message in DELAY_MESSAGES)]
    if is_interleaving(shown, output, errors, may_continue=False):
        return Match.WHOLE
    if is_interleaving(shown, output, errors, may_continue=True):
        return Match.PARTIAL
    return Match.NONE


def split_lines(text: str) -> list[str]:
    return [line.rstrip() for line in text.splitlines()]


def is_interleaving(shown: list[str], output: list[str], errors: list[str], may_continue: bool) -> bool:
    # A line may fit both streams, and an omission may end anywhere, so several states are possible at once.
    states = {(0, 0)}
    for line in shown:
        if line == OMISSION:
            states = after_omission(states, len(output), len(errors))
            continue
        pattern = re.compile(".*".join(map(re.escape, line.split(OMISSION))))
        next_states = set()
        for out, err in states:
            if out < len(output) and pattern.fullmatch(output[out]):
                next_states.add((out + 1, err))
            if err < len(errors) and pattern.fullmatch(errors[err]):
                next_states.add((out, err + 1))
            # One stream may be ahead, while this line is still to come on the other.
            if may_continue and (out == len(output) or err == len(errors)):
                next_states.add((out, err))
        states = next_states
    return any(not any(output[out:]) and not any(errors[err:]) for out, err in states)


def after_omission(states: set[State], outputs: int, errors: int) -> set[State]:
    reached: set[State] = set()
    for out, err in sorted(states):
        if (out, err) not in reached:
            reached.update(product(range(out, outputs + 1), range(err, errors + 1)))
    return reached
