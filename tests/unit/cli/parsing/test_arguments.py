"""Test the arguments that name a file."""

import pytest

from oah.cli.parsing.arguments import MAX_INPUT_BYTES, read_input
from oah.errors import PayloadTooLarge


def test_oversized_prompt_file_is_refused(tmp_path):
    with (tmp_path / "large").open("wb") as file:
        file.truncate(20 * MAX_INPUT_BYTES)
    with pytest.raises(PayloadTooLarge, match="large exceeds"):
        read_input(None, tmp_path / "large")
