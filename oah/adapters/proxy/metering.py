"""Read token counts from a provider's response as it passes, and price them."""

import json
import re
from contextlib import suppress
from dataclasses import replace
from typing import Any

from genai_prices.data import providers

from oah.adapters.proxy.price_list import PriceList
from oah.core.model.providers.prices import PRICE_OPTIONS
from oah.core.model.providers.usage import MAX_COST_USD, UNKNOWN_USAGE, Usage, sum_usage

MAX_DOCUMENT_BYTES = 256 * 1024
"""The most bytes of an event or a body to buffer. The end is kept, because providers put the usage there."""
_MODEL = re.compile(rb'"model(?:Version)?"\s*:\s*"([^"\\]{1,200})"')
_USAGE = re.compile(r'"(usage|usageMetadata)"\s*:\s*(?=\{)')
_SERVICE_TIER = re.compile(rb'"service_tier"\s*:\s*"(\w{1,40})"')
_LAST_EVENT = re.compile(rb'data: ?(\[DONE\]|\{\s*"type":\s*"(message_stop|response\.completed)")')
_SEPARATE_ITERATIONS = ("compaction", "advisor_message")
_PROVIDERS = {provider.id: provider for provider in providers}


def find_model(data: bytes) -> str:
    """Return the first model that a JSON text names, or an empty string."""
    found = _MODEL.search(data)
    return "" if found is None else found[1].decode(errors="replace")


def find_service_tier(data: bytes) -> str:
    """Return the service tier that a request asks for, or an empty string."""
    found = _SERVICE_TIER.search(data)
    return "" if found is None else found[1].decode()


class UsageReader:
    """Follows one response, which is JSON or a stream of server-sent events. Later counts replace earlier ones."""

    def __init__(
        self,
        prices: PriceList,
        *,
        events: bool,
        requested_model: str,
        requested_tier: str = "",
        stated_cost: float | None = None,
    ) -> None:
        self._prices = prices
        self._has_ended = False
        self._price_context = {"service_tier": requested_tier} if requested_tier else {}
        self._stated_cost = stated_cost
        self._events = events
        self._requested_model = requested_model
        self._served_model = ""
        self._pending = bytearray()
        self._cut = False
        self._field = "usage"
        self._counts: dict[str, Any] = {}

    @property
    def model(self) -> str:
        """The model that answered."""
        return self._served_model or self._requested_model

    @property
    def is_uncounted(self) -> bool:
        """Whether a stream has ended properly without stating its tokens."""
        return self._has_ended and not self._counts

    def feed(self, chunk: bytes) -> bool:
        """Read the next bytes, and return whether the counts changed."""
        *lines, rest = chunk.split(b"\n") if self._events else (chunk,)
        changed = False
        for line in lines:
            self._append(line)
            changed |= self.finish()
        self._append(rest)
        return changed

    def finish(self) -> bool:
        """Read the pending event or body, and return whether the counts changed."""
        data, cut, self._pending, self._cut = bytes(self._pending), self._cut, bytearray(), False
        self._has_ended |= _LAST_EVENT.match(data) is not None
        if b'"usage' not in data:
            return False
        before = dict(self._counts)
        with suppress(ValueError, RecursionError):
            text = data.decode(errors="replace")
            self._merge(_parse_last_usage(text) if cut else json.loads(text.removeprefix("data:")))
        return self._counts != before

    def measure(self) -> Usage:
        """Return the usage so far. A gateway's own cost replaces the list price.

        Only the gateway knows its aliases and discounts, and the duration of a cache write that it has translated.
        """
        try:
            usage = sum_usage([self._measure_part(counts) for counts in self._list_parts()])
        except ValueError, TypeError, ArithmeticError:
            return UNKNOWN_USAGE
        is_fixed = self._prices.has_fixed_price((self._requested_model, self._served_model))
        stated = None if is_fixed else self._find_stated_cost()
        # A gateway that lacks a price may state 0, which must not turn off the cost limits for a listed model.
        if stated or (stated == 0 and usage.cost_usd is None):
            usage = replace(usage, cost_usd=stated, unpriced_tokens=None)
        return usage.sanitized()

    def _list_parts(self) -> list[dict[str, Any]]:
        """Return the counts to price. Anthropic's totals leave out compactions and the calls to an advisor model."""
        iterations = self._counts.get("iterations")
        listed = [each for each in iterations if isinstance(each, dict)] if isinstance(iterations, list) else []
        return [self._counts, *(each for each in listed if each.get("type") in _SEPARATE_ITERATIONS)]

    def _measure_part(self, counts: dict[str, Any]) -> Usage:
        provider, flavor = self._identify_format()
        counts = {"completion_tokens": 0, "output_tokens": 0, **counts}  # Embeddings have no output.
        _, usage = _PROVIDERS[provider].extract_usage({self._field: counts}, api_flavor=flavor)
        # A gateway may answer with its own name for the model.
        models = (str(counts["model"]),) if counts.get("model") else (self._requested_model, self._served_model)
        return Usage(
            input_tokens=int(usage.input_tokens),
            output_tokens=int(usage.output_tokens),
            cached_tokens=int(usage.cache_read_tokens),
            cost_usd=self._prices.find_cost(usage, models, self._price_context),
        )

    def _find_stated_cost(self) -> float | None:
        cost: Any = self._counts.get("cost", self._stated_cost)
        with suppress(KeyError, TypeError, OverflowError):
            if self._counts.get("is_byok"):  # With the customer's own key, OpenRouter's cost is only its fee.
                cost += self._counts["cost_details"]["upstream_inference_cost"]
            if 0 <= cost <= MAX_COST_USD:
                return float(cost)
        return None

    def _identify_format(self) -> tuple[str, str]:
        if self._field == "usageMetadata":
            return "google", "default"
        if "inputTokens" in self._counts:
            return "aws", "default"
        if "prompt_tokens" in self._counts:
            return "openai", "chat"
        return ("openai", "responses") if "input_tokens_details" in self._counts else ("anthropic", "default")

    def _append(self, data: bytes) -> None:
        self._pending += data
        if len(self._pending) > MAX_DOCUMENT_BYTES:
            self._served_model = self._served_model or find_model(bytes(self._pending))
            del self._pending[: -MAX_DOCUMENT_BYTES // 2]
            self._cut = True

    def _merge(self, document: Any) -> None:
        for item in document if isinstance(document, list) else (document,):
            if isinstance(item, dict):
                for holder in (item, item.get("message"), item.get("response")):
                    self._take_counts(holder if isinstance(holder, dict) else {})

    def _take_counts(self, holder: dict[str, Any]) -> None:
        for name in ("usage", "usageMetadata"):
            if isinstance(counts := holder.get(name), dict):
                self._field = name
                self._counts |= {key: value for key, value in counts.items() if value is not None}
                options = {option: counts.get(option) or holder.get(option) for option in PRICE_OPTIONS}
                self._price_context |= {option: value for option, value in options.items() if isinstance(value, str)}
                model = holder.get("model") or holder.get("modelVersion")
                self._served_model = (
                    model[:200].encode(errors="replace").decode() if isinstance(model, str) else self._served_model
                )


def _parse_last_usage(text: str) -> dict[str, Any]:
    found = list(_USAGE.finditer(text))
    return {found[-1][1]: json.JSONDecoder().raw_decode(text, found[-1].end())[0]} if found else {}
