"""Test what `oah up` does when a port is taken."""

from oah.cli.commands.start import up
from oah.cli.server_access.connection import load_settings


def test_only_default_ports_are_replaced(monkeypatch):
    monkeypatch.setattr(up, "is_port_in_use", lambda host, port: True)
    assert up._replace_taken_ports(load_settings()).keys() == {"api_port", "gateway_port"}
    assert up._replace_taken_ports(load_settings(api_port=9001, gateway_port=9002)) == {}
