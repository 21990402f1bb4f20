"""Check terminal output for all secrets with one regular expression, so that output without any skips masking."""

from collections.abc import Callable

import re2

from oah.core.parsing.secret_mask import SecretMask

_MAX_NEEDLES = 5_000
"""With more, RE2's automaton outgrows its memory budget and is slower than the mask's own search."""


def compile_prefilter(mask: SecretMask) -> Callable[[bytes], object]:
    """Return a function whose result is false only if the bytes contain none of the mask's search strings."""
    if len(mask.needles) > _MAX_NEEDLES:
        return bool
    options = re2.Options()
    options.encoding, options.log_errors = re2.Options.Encoding.LATIN1, False  # A log entry would quote the pattern.
    search: Callable[[bytes], object] = re2.compile(b"|".join(map(re2.escape, sorted(mask.needles))), options).search
    return search
