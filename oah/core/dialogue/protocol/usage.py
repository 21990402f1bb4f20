"""Convert the token counts and running cost of a session to usage per turn."""

from dataclasses import replace

from oah.core.dialogue.protocol.fields import Json, get_list, get_object, get_text, get_value, has_extension
from oah.core.model.providers.usage import UNKNOWN_USAGE, Usage


class UsageMeter:
    """Tracks the usage that one process reports."""

    def __init__(self, *, cumulative_tokens: bool) -> None:
        self._cumulative_tokens = cumulative_tokens
        self._previous_totals = UNKNOWN_USAGE
        self._streamed = UNKNOWN_USAGE
        self._compacted = False
        self._all_models = self._charged = UNKNOWN_USAGE
        self._cost: float | None = None
        self._charged_cost: float | None = 0.0

    def skip_history(self) -> None:
        """Ignore the usage that a resumed session replayed.

        If the program did not report its cost so far, the next turn's cost is unknown: it may include earlier runs.
        """
        self._streamed, self._charged_cost = UNKNOWN_USAGE, self._cost

    def observe(self, update: Json) -> None:
        """Record the session's cost so far, and token counts that are attached to an update."""
        amount = get_value(update, "cost", "amount")
        if isinstance(amount, int | float) and get_text(update, "cost", "currency") == "USD":
            self._cost = amount
        self._compacted |= has_extension(update, "toolName", "compact")
        self._streamed += parse_tokens(get_object(update, "_meta", "usage"))

    def take(self, response: Json, logged: Usage = UNKNOWN_USAGE) -> Usage:
        """Return the usage since this method was last called.

        Token counts come from the protocol, including the prompt's `response`, and from the program's log (`logged`).
        Each source omits some model calls, such as those of subagents, so the source with the most tokens is used. A
        reported cost of zero is treated as unknown, because it means that the model has no known price.
        """
        tokens = parse_tokens(get_object(response, "usage"))
        if tokens and self._cumulative_tokens:
            tokens, self._previous_totals = _subtract(tokens, self._previous_totals), tokens
        streamed, self._streamed = self._streamed, UNKNOWN_USAGE
        sources = (tokens or streamed, logged, self._take_compaction(response))
        tokens = max(sources, key=lambda usage: usage.total_tokens or 0)
        self._charged += tokens
        return replace(tokens, cost_usd=self._take_cost() or None).sanitized()

    def _take_compaction(self, response: Json) -> Usage:
        """After the conversation was compacted, return all tokens that no turn has been charged for yet.

        The program reports a compaction's tokens only in its totals per model.
        """
        for row in get_list(response, "_meta", "quota", "model_usage"):
            counts = get_object(row, "token_count")
            self._all_models += parse_tokens({**counts, "cachedReadTokens": counts.get("cachedInputTokens")})
        compacted, self._compacted = self._compacted, False
        if compacted and (self._all_models.total_tokens or 0) > (self._charged.total_tokens or 0):
            return _subtract(self._all_models, self._charged)
        return UNKNOWN_USAGE

    def _take_cost(self) -> float | None:
        if self._cost is None:
            return None
        before, self._charged_cost = self._charged_cost, self._cost
        if before is None:
            return None
        return round(self._cost - before, 9) if self._cost >= before else self._cost


def parse_tokens(report: Json) -> Usage:
    """Parse token counts. The total shows whether cached and reasoning tokens were counted separately."""
    counts = {name: value for name, value in report.items() if type(value) is int}
    if "inputTokens" not in counts or "outputTokens" not in counts:
        return UNKNOWN_USAGE
    sent, generated = counts["inputTokens"], counts["outputTokens"]
    cached = counts.get("cachedReadTokens", 0) + counts.get("cachedWriteTokens", 0)
    reasoning = counts.get("thoughtTokens", 0)
    separate = counts.get("totalTokens", 0) - sent - generated
    if separate in (cached, cached + reasoning):
        sent, separate = sent + cached, separate - cached
    if separate == reasoning:
        generated += reasoning
    return Usage(input_tokens=sent, output_tokens=generated, cached_tokens=counts.get("cachedReadTokens"))


def _subtract(totals: Usage, previous: Usage) -> Usage:
    def since(now: int | None, before: int | None) -> int | None:
        return None if now is None else now - (before or 0)

    if (totals.total_tokens or 0) < (previous.total_tokens or 0):  # the program reset its counters
        return totals
    return Usage(
        input_tokens=since(totals.input_tokens, previous.input_tokens),
        output_tokens=since(totals.output_tokens, previous.output_tokens),
        cached_tokens=since(totals.cached_tokens, previous.cached_tokens),
    )
