"""The figures that we have made worse on purpose. A run reports them, and passes."""

from dataclasses import dataclass

from figures import CPU, DELAY, MEMORY, Figure


@dataclass(frozen=True)
class Price:
    """A price counts only against `release`, so that no later change can hide behind it."""

    release: str
    # A word in the names of the parts.
    parts: str
    step: str
    figures: tuple[Figure, ...]
    reason: str


PRICES = [
    Price(
        release="6f0d603b",
        parts="serve",
        step="moved parent",
        figures=(DELAY, CPU, MEMORY),
        reason="children move with their parent's group, so that a new parent resets nobody",
    ),
    Price(
        release="118482cb",
        parts="serve",
        step="migration",
        figures=(MEMORY,),
        reason="a large difference is published as changes, so that clients without a state get it too",
    ),
    Price(
        release="118482cb",
        parts="serve",
        step="outage",
        figures=(MEMORY,),
        reason="the step begins with the memory of the migration before it",
    ),
]


def accepted_reason(commit: str, part: str, step: str, figure: Figure) -> str:
    """Returns an empty text if no price covers the figure."""
    for price in PRICES:
        if commit.startswith(price.release) and price.parts in part and price.step == step and figure in price.figures:
            return price.reason
    return ""
