"""Model calls, and the prices that an administrator gives to model names."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from oah.core.model.providers.usage import Usage

PRICE_OPTIONS = ("service_tier", "speed", "inference_geo")


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenPrices:
    """US dollars per million tokens. A missing cache price is that of `input`."""

    input: float
    output: float
    cache_read: float | None = None
    cache_write: float | None = None


type ModelPrices = Mapping[str, TokenPrices | str]
"""For each model name, its prices or the name of the listed model that it stands for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelCall:
    """One model request in a program's log.

    Attributes:
        requested_model: The name in the request, which may be a gateway's or a cloud's.
        served_model: The name in the response.
        cache_write_tokens: The part of the input that was written to a prompt cache.
        cache_write_1h_tokens: The part of those that is kept for an hour.
        price_options: Options that change the price, such as `service_tier`.
        is_foreign: Whether the program only guesses this model's price.
    """

    usage: Usage
    requested_model: str = ""
    served_model: str = ""
    cache_write_tokens: int = 0
    cache_write_1h_tokens: int = 0
    price_options: Mapping[str, str] = field(default_factory=dict)
    is_foreign: bool = False
