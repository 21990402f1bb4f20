"""Give a worker its model prices. The price list is large, so it is loaded only when it is needed."""

from functools import partial

from oah.core.model.providers.prices import ModelCall, ModelPrices, TokenPrices
from oah.core.policy.providers.turn_cost import TurnPricer
from oah.errors import InvalidRequest
from oah.settings import Settings
lazy from oah.adapters.proxy.price_list import PriceList


def read_model_prices(settings: Settings) -> ModelPrices:
    """Return the administrator's prices. Raises InvalidRequest for an alias of a model without a list price."""
    prices: dict[str, TokenPrices | str] = {}
    for name, entry in settings.prices.items():
        if not name or name != name.strip():
            raise InvalidRequest(f"OAH_PRICES: invalid model name '{name}': it is empty or has spaces around it")
        if entry.like is not None and not _is_listed(entry.like):
            raise InvalidRequest(
                f"OAH_PRICES: '{name}' stands for '{entry.like}', which has no list price",
                hint="correct the name, state the prices as input and output, or upgrade the package genai-prices",
            )
        prices[name] = entry.like or TokenPrices(**entry.model_dump(exclude={"like"}))
    return prices


def build_turn_pricer(settings: Settings) -> TurnPricer:
    """Build the pricer for the usage that programs report. Raises InvalidRequest."""
    prices = read_model_prices(settings)
    return TurnPricer(partial(_find_cost, prices), prices.keys())


def _is_listed(model: str) -> bool:
    return PriceList().is_listed(model)


def _find_cost(prices: ModelPrices, call: ModelCall) -> float | None:
    return PriceList(prices).find_call_cost(call)
