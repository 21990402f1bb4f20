"""Taken ports and oversized files on the user's own machine."""

import pytest

from oah.cli.commands.start import up
from oah.cli.parsing.arguments import MAX_INPUT_BYTES, read_input
from oah.cli.server_access.connection import load_settings
from oah.errors import PayloadTooLarge


def test_only_default_ports_are_replaced(monkeypatch):
    monkeypatch.setattr(up, "is_port_in_use", lambda host, port: True)
    assert up._replace_taken_ports(load_settings()).keys() == {"api_port", "gateway_port"}
    assert up._replace_taken_ports(load_settings(api_port=9001, gateway_port=9002)) == {}


def test_oversized_prompt_file_is_refused(tmp_path):
    with (tmp_path / "large").open("wb") as file:
        file.truncate(20 * MAX_INPUT_BYTES)
    with pytest.raises(PayloadTooLarge, match="large exceeds"):
        read_input(None, tmp_path / "large")
