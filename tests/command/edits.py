"""The edits that a refusal of rules prints."""

import dataclasses
import re


@dataclasses.dataclass
class Edit:
    effect: str
    removed: list[str]
    added: list[str]


def printed_edits(said: str) -> list[list[Edit]]:
    """Returns the edits of each refusal. Removed lines lose their file and number."""
    refusals = []
    for message in re.split(r"(?m)^kvwatch: ", said):
        edits = []
        for block in message.split("\n\n")[1:]:
            effect, removed, added = re.split(r"\n  (?:Remove|Add):", block if "Remove:" in block else block.replace("Add:", "Remove:\n  Add:"))
            edits.append(Edit(effect.strip(), re.findall(r"(?m)^    (?:.*:\d+: )?(.*)", removed), re.findall(r"(?m)^    (.*)", added)))
        if edits:
            refusals.append(edits)
    return refusals


def apply(lines: list[str], *edits: Edit) -> list[str]:
    """Fails if a line to remove is missing, as when two edits overlap."""
    lines = list(lines)
    for edit in edits:
        for line in edit.removed:
            lines.remove(line)
    return lines + [line for edit in edits for line in edit.added]
