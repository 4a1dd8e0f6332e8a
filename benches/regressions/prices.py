"""The figures that we have made worse on purpose. A run reports them, and passes."""

from dataclasses import dataclass

from figures import Figure


@dataclass(frozen=True)
class Price:
    """A price counts only against `release`, so that no later change can hide behind it."""

    release: str
    # A word in the names of the parts.
    parts: str
    steps: tuple[str, ...]
    figures: tuple[Figure, ...]
    reason: str


PRICES: list[Price] = []


def accepted_reason(commit: str, part: str, step: str, figure: Figure) -> str:
    """Returns an empty text if no price covers the figure."""
    for price in PRICES:
        if commit.startswith(price.release) and price.parts in part and step in price.steps and figure in price.figures:
            return price.reason
    return ""
