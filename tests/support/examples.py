"""Scale the example counts of property tests with the active Hypothesis profile."""

import pytest
from hypothesis import settings

DEFAULT_EXAMPLES = 100
QUICK_EXAMPLES = 15


def examples(count):
    """Return the settings of a test that tries `count` examples in `make test`, and fewer in `make check`."""
    return settings(max_examples=max(1, count * settings.default.max_examples // DEFAULT_EXAMPLES), deadline=None)


def short_and_long(short, long):
    """Give a test the argument `examples`: `short` in its own suite, and `long` in `make test-release`."""
    return pytest.mark.parametrize("examples", [short, pytest.param(long, marks=pytest.mark.release)])


def register_quick_profile():
    """Define the profile of `make check`."""
    settings.register_profile("quick", settings.get_profile("ci"), max_examples=QUICK_EXAMPLES)
