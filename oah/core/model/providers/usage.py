"""Token counts and cost that an agent program reports or the worker's proxy meters."""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Any

MAX_TOKENS = 10**12
MAX_COST_USD = 10**6


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """Model usage. A value that the program does not report is None, never 0.

    Attributes:
        input_tokens: All tokens sent to the model, including those read from or written to a prompt cache.
        output_tokens: All tokens that the model generated, including reasoning.
        cached_tokens: The part of `input_tokens` that was read from a prompt cache.
        cost_usd: The estimated cost, in US dollars.
        unpriced_tokens: The input and output tokens that have no price. Use `count_unpriced` to read it.
    """

    input_tokens: int | None = None
    output_tokens: int | None = None
    cached_tokens: int | None = None
    cost_usd: float | None = None
    unpriced_tokens: int | None = None

    def __add__(self, other: Usage) -> Usage:
        """Add the known values. A sum is unknown only if both sides are."""
        return Usage(
            input_tokens=_add(self.input_tokens, other.input_tokens),
            output_tokens=_add(self.output_tokens, other.output_tokens),
            cached_tokens=_add(self.cached_tokens, other.cached_tokens),
            cost_usd=_add(self.cost_usd, other.cost_usd),
            unpriced_tokens=_add(self.unpriced_tokens, other.unpriced_tokens),
        )

    def at_least(self, other: Usage) -> Usage:
        """Return the larger of each known value."""
        values = {name: (getattr(self, name), getattr(other, name)) for name in self.__slots__}
        known = {name: [each for each in pair if each is not None] for name, pair in values.items()}
        return Usage(**{name: max(pair, default=None) for name, pair in known.items()})

    def since(self, earlier: Usage) -> Usage:
        """Return this total minus an `earlier` total, or `UNKNOWN_USAGE` if they are equal."""
        if self == earlier:
            return UNKNOWN_USAGE
        values = {name: (getattr(self, name), getattr(earlier, name) or 0) for name in self.__slots__}
        return Usage(**{name: None if now is None else max(now - before, 0) for name, (now, before) in values.items()})

    def __bool__(self) -> bool:
        """Return whether any value is known."""
        return self != UNKNOWN_USAGE

    @property
    def total_tokens(self) -> int | None:
        """The sum of input and output tokens."""
        return _add(self.input_tokens, self.output_tokens)

    def count_unpriced(self) -> int:
        """Return the number of tokens without a price, which is all of them if no cost is known."""
        return (self.total_tokens if self.cost_usd is None else self.unpriced_tokens) or 0

    def mark_unpriced(self) -> Usage:
        """Record that no further price will arrive, so that a sum with priced usage still shows the gap."""
        return replace(self, unpriced_tokens=self.count_unpriced() or None)

    def with_unpriced(self, tokens: int) -> Usage:
        """Return a copy with `unpriced_tokens` set to `tokens`.

        The field is None instead if `tokens` is not positive or no cost is known.
        """
        return replace(self, unpriced_tokens=tokens if tokens > 0 and self.cost_usd is not None else None)

    def to_dict(self) -> dict[str, Any]:
        """Serialize for storage. This is several times faster than `asdict`, which copies each value."""
        return {name: getattr(self, name) for name in self.__slots__}

    def to_document(self) -> dict[str, Any]:
        """Serialize for clients, who see `unpriced_tokens` only beside an incomplete cost."""
        document = self.to_dict()
        if self.cost_usd is None or not self.unpriced_tokens:
            del document["unpriced_tokens"]
        return document

    def sanitized(self) -> Usage:
        """Replace negative, non-finite and implausibly large values with None. Agents are not trusted."""
        return Usage(
            input_tokens=_within(self.input_tokens, MAX_TOKENS),
            output_tokens=_within(self.output_tokens, MAX_TOKENS),
            cached_tokens=_within(self.cached_tokens, MAX_TOKENS),
            cost_usd=_within(self.cost_usd, MAX_COST_USD),
            unpriced_tokens=_within(self.unpriced_tokens, MAX_TOKENS),
        )


UNKNOWN_USAGE = Usage()


@dataclass(frozen=True, slots=True)
class UsageChange:
    """A change to totals. `unpriced_tokens` is negative if a cost has arrived for tokens that were counted earlier."""

    added: Usage = UNKNOWN_USAGE
    unpriced_tokens: int = 0

    def apply_to(self, total: Usage) -> Usage:
        """Return the new total."""
        return (total + self.added).with_unpriced(total.count_unpriced() + self.unpriced_tokens)


@dataclass(frozen=True, slots=True)
class ReviewCounts:
    """Completed reviews, their new findings, and the earlier findings that they have found fixed."""

    reviews: int = 0
    findings: int = 0
    fixed: int = 0


@dataclass(frozen=True, slots=True)
class RepositoryUsage:
    """The usage of a repository's sessions in a period, and their pull requests that were opened or ended in it."""

    usage: Usage
    opened: int
    merged: int
    closed: int
    reviews: ReviewCounts = ReviewCounts()

    @property
    def cost_per_merge(self) -> float | None:
        """The whole cost, including that of answers and rejected work, divided by the merges."""
        return self.usage.cost_usd / self.merged if self.merged and self.usage.cost_usd is not None else None


def sum_usage(parts: Collection[Usage]) -> Usage:
    """Add up the usage of separate requests, runs or agents, some of which may have no cost."""
    return sum(parts, UNKNOWN_USAGE).with_unpriced(sum(part.count_unpriced() for part in parts))


def _add[Number: (int, float)](left: Number | None, right: Number | None) -> Number | None:
    if left is None:
        return right
    return left if right is None else left + right


def _within[Number: (int, float)](value: Number | None, limit: int) -> Number | None:
    return value if value is not None and 0 <= value <= limit else None
