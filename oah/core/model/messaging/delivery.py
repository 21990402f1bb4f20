"""Outcomes of typing text into an agent's terminal."""

from enum import StrEnum


class InjectionOutcome(StrEnum):
    """The result of an injection, as observed on the terminal."""

    CONFIRMED = "confirmed"
    """The agent visibly accepted the text."""
    UNVERIFIED = "unverified"
    """The text was typed, but acceptance could not be verified."""
    FAILED = "failed"
    """The text did not appear or was not accepted."""
