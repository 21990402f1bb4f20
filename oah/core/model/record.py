"""Define value classes that are created several times for every run."""

from dataclasses import dataclass, field
from typing import dataclass_transform


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def record[T](cls: type[T]) -> type[T]:
    """Make a hashable dataclass whose immutability is enforced by the type checker.

    `frozen=True` also enforces it at run time, but makes the constructor several times slower.
    """
    return dataclass(slots=True, unsafe_hash=True)(cls)
