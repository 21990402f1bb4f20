"""Price tokens, with an administrator's prices or with the data that is bundled with `genai-prices`.

That package's updater, which uses the network, is never started.

A list price is that of the administrator's alias, or else of the model that answered, or else of the requested one.
The ARN of one of Bedrock's application inference profiles is priced as the model that answers.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from decimal import Decimal

import genai_prices
from genai_prices.types import ModelPrice

from oah.core.model.providers.prices import ModelCall, ModelPrices, TokenPrices

_BEDROCK_MODEL = re.compile(r"[a-z-]+\.[a-z]")
"""Matches Bedrock's model IDs, which begin with a region or a maker, as in `us.anthropic.MODEL`."""


class PriceList:
    """Finds the cost of a model call. It is thread-safe.

    The `models` argument of each method lists the requested model's name, and then the name in the response.
    """

    def __init__(self, configured: ModelPrices | None = None) -> None:
        self._configured = configured or {}

    def has_fixed_price(self, models: Sequence[str]) -> bool:
        """Return whether an administrator has stated the prices, which then replace a gateway's figure."""
        return isinstance(self._find_entry(models), TokenPrices)

    def find_cost(self, usage: genai_prices.Usage, models: Sequence[str], options: Mapping[str, str]) -> float | None:
        """Return the cost in US dollars, or None if no price is known."""
        entry = self._find_entry(models)
        if isinstance(entry, TokenPrices):
            rates = {f"{name}_mtok": Decimal(str(rate)) for name, rate in asdict(entry).items() if rate is not None}
            return float(ModelPrice(**rates).calc_price(usage)["total_price"])
        # A gateway may put the provider's name in front, and Vertex puts a version behind.
        names = [each.rpartition("/")[2].partition("@")[0] for each in ([entry] if entry else reversed(models)) if each]
        # The response's name is the more exact one, except that Bedrock leaves out the region, which has a price.
        for name in sorted(names, key=lambda each: not _BEDROCK_MODEL.match(each)):
            provider = "aws" if _BEDROCK_MODEL.match(name) else None
            with suppress(LookupError, ValueError):
                price = genai_prices.calc_price(usage, name, provider_id=provider, price_context=dict(options))
                return float(price.total_price) or None
        return None

    def find_call_cost(self, call: ModelCall) -> float | None:
        """Return the cost of a logged call, or None if no price is known or its counts contradict each other."""
        try:
            usage = genai_prices.Usage(
                input_tokens=call.usage.input_tokens or 0,
                output_tokens=call.usage.output_tokens or 0,
                cache_read_tokens=call.usage.cached_tokens or 0,
                cache_write_tokens=call.cache_write_tokens,
                cache_write_1h_tokens=call.cache_write_1h_tokens,
            )
            return self.find_cost(usage, (call.requested_model, call.served_model), call.price_options)
        except ValueError, ArithmeticError:
            return None

    def is_listed(self, model: str) -> bool:
        """Return whether a model has a price."""
        return self.find_cost(genai_prices.Usage(input_tokens=1, output_tokens=1), (model,), {}) is not None

    def _find_entry(self, models: Sequence[str]) -> TokenPrices | str | None:
        return next((self._configured[name] for name in models if name in self._configured), None)
