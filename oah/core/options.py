"""Types of the session and run fields that are stored together in an `options` column.

These are all fields of `oah.core.specs` that have no column of their own. A key is present only if its value differs
from the default. The same types describe SDK arguments, response fields and the values that a worker reads.
"""

from typing import TypedDict


class SessionOptions(TypedDict):
    """Further fields of a session. Declare each as `NotRequired[Annotated[TYPE, DESCRIPTION]]`."""


class RunOptions(TypedDict):
    """Further fields of a run. Declare each as `NotRequired[Annotated[TYPE, DESCRIPTION]]`."""
