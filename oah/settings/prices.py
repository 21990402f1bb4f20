"""An administrator's prices for model names."""

from __future__ import annotations

from typing import Annotated, Self

from pydantic import Field, model_validator

from oah.settings.section import Section

_Rate = Annotated[float | None, Field(ge=0, le=10**6)]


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
        if value in (0, "0"):
            return {"input": 0, "output": 0}
        if isinstance(value, int | float):
            raise ValueError("a number must be 0; give other prices as input and output")
        return {"like": value} if isinstance(value, str) else value

    @model_validator(mode="after")
    def _require_one_form(self) -> Self:
        given = {name for name, value in self if value is not None}
        if given != {"like"} and ("like" in given or not given >= {"input", "output"}):
            raise ValueError("set either like, or input and output")
        return self
