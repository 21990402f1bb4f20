"""An administrator's prices for model names."""

from typing import Annotated, Self

from pydantic import Field, field_validator, model_validator

from oah.settings.section import Section

_Rate = Annotated[float | None, Field(ge=0, le=10**6)]
_MIN_RATE = 0.001
"""The lowest price per million tokens that is accepted, apart from 0.

Gateways state their prices per token. Such a number is below this, and would make cost limits ineffective.
"""


class PriceSettings(Section):
    """The price of one model name. A name alone stands for `like`, and 0 for a free model."""

    like: str | None = Field(default=None, min_length=1)
    """The listed model whose prices apply, including those for caches and service tiers."""
    input: _Rate = None
    """US dollars per million input tokens."""
    output: _Rate = None
    """US dollars per million output tokens."""
    cache_read: _Rate = None
    """US dollars per million tokens read from a prompt cache. Defaults to `input`."""
    cache_write: _Rate = None
    """US dollars per million tokens written to a prompt cache. Defaults to `input`."""

    @model_validator(mode="before")
    @classmethod
    def _expand_short_forms(cls, value: object) -> object:
        if value in (0, "0") and value is not False:
            return {"input": 0, "output": 0}
        if value is None or isinstance(value, int | float):
            raise ValueError("a price must be 0, the name of a listed model, or a table with input and output")
        if isinstance(value, dict) and any(str(key)[:1].isdigit() for key in value):
            raise ValueError('quote a model name that contains a dot, such as "gpt-4.1"')
        return {"like": value} if isinstance(value, str) else value

    @field_validator("input", "output", "cache_read", "cache_write", mode="before")
    @classmethod
    def _refuse_boolean(cls, value: object) -> object:
        if isinstance(value, bool):
            raise ValueError("expected a number")
        return value

    @field_validator("input", "output")
    @classmethod
    def _refuse_price_per_token(cls, rate: float | None) -> float | None:
        if rate and rate < _MIN_RATE:
            raise ValueError(f"expected US dollars per million tokens, not per token: 0, or at least {_MIN_RATE}")
        return rate

    @model_validator(mode="after")
    def _require_one_form(self) -> Self:
        given = {name for name, value in self if value is not None}
        if given != {"like"} and ("like" in given or not given >= {"input", "output"}):
            raise ValueError("set either like, or input and output")
        return self
