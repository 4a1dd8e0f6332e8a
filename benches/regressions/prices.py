"""The figures that we have made worse on purpose. A run reports them, and passes."""

from dataclasses import dataclass

from figures import CPU, DATABASE_CPU, DELAY, MEMORY, READ, Figure


@dataclass(frozen=True)
class Price:
    """A price counts only against `release`, so that no later change can hide behind it."""

    release: str
    # A word in the names of the parts.
    parts: str
    steps: tuple[str, ...]
    figures: tuple[Figure, ...]
    reason: str


PRICES = [
    Price(
        release="6f0d603b",
        parts="serve",
        steps=("moved parent",),
        figures=(DELAY, CPU, MEMORY),
        reason="children move with their parent's group, so that a new parent resets nobody",
    ),
    Price(
        release="6f0d603b",
        parts="serve",
        steps=("start", "restart", "outage"),
        figures=(DELAY, CPU),
        reason="a load indexes each child and lists it in its groups, so that a new parent resets nobody",
    ),
    Price(
        release="6f0d603b",
        parts="serve",
        steps=("migration", "outage", "many commits", "bulk update", "late link"),
        figures=(MEMORY,),
        reason="a child's change is published in its groups too, and the next step begins with that memory",
    ),
    Price(
        release="118482cb",
        parts="serve",
        steps=("migration",),
        figures=(MEMORY,),
        reason="a large difference is published as changes, so that clients without a state get it too",
    ),
    Price(
        release="118482cb",
        parts="serve",
        steps=("outage",),
        figures=(MEMORY,),
        reason="the step begins with the memory of the migration before it",
    ),
    Price(
        release="118482cb",
        parts="postgres-slot-serve",
        steps=("migration",),
        figures=(CPU,),
        reason="a large difference is published as changes, so that clients without a state get it too",
    ),
    Price(
        release="118482cb",
        parts="postgres-slot-serve",
        steps=("many commits",),
        figures=(MEMORY,),
        reason="a backlog no longer waits for the checks, so the rules can fall behind it and catch up by one difference",
    ),
    Price(
        release="118482cb",
        parts="refill",
        steps=("refill",),
        figures=(READ, DATABASE_CPU),
        reason="the slot stays, so that no other table is read, and its stream has the refill too",
    ),
    Price(
        release="118482cb",
        parts="backfill",
        steps=("backfill",),
        figures=(DATABASE_CPU,),
        reason="the server decodes the start of the backlog, so that a small migration can keep its slot",
    ),
]


def accepted_reason(commit: str, part: str, step: str, figure: Figure) -> str:
    """Returns an empty text if no price covers the figure."""
    for price in PRICES:
        if commit.startswith(price.release) and price.parts in part and step in price.steps and figure in price.figures:
            return price.reason
    return ""
