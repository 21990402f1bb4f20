"""Search a git patch for secrets, including its compressed binary files."""

import base64
import re
import zlib
from itertools import batched

from oah.core.parsing.secret_mask import SecretMask

_BINARY_HUNK = re.compile(rb"^(?:literal|delta) \d+\n((?:[A-Za-z][!-~]+\n)++)", re.MULTILINE)
_LINES_PER_CHUNK = 256
"""Bounds the memory for one decompressed chunk to about 14 MB."""


def patch_contains_secret(patch: bytes, mask: SecretMask) -> bool:
    """Return whether any line of the patch, added or not, contains one of the mask's values."""
    return mask.found_in(patch) or any(_search_hunk(hunk[1].split(), mask) for hunk in _BINARY_HUNK.finditer(patch))


def _search_hunk(lines: list[bytes], mask: SecretMask) -> bool:
    """Return whether the lines of a binary hunk contain one of the mask's values.

    Each line has a length letter and base85 data. Only the last line is padded, which zlib ignores.
    """
    decompressor, window = zlib.decompressobj(), b""
    for batch in batched(lines, _LINES_PER_CHUNK):
        encoded = b"".join(line[1:] for line in batch)
        try:
            window = window[-mask.context_bytes :] + decompressor.decompress(base64.b85decode(encoded))
        except ValueError, zlib.error:
            return False
        if mask.found_in(window):
            return True
    return False
