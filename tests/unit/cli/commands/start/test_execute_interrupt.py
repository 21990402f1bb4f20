"""Test how `oah exec` ends after Ctrl-C."""

import click
import pytest
from click.testing import CliRunner

from oah.cli.commands.start import execute


@pytest.mark.parametrize(
    ("status", "interrupted", "code", "message"),
    [
        ("completed", False, 0, ""),
        ("completed", True, 0, "warning: run r reported success after the interrupt, so its work may be incomplete"),
        ("cancelled", True, 130, "error: run r cancelled"),
        ("cancelled", False, 1, "error: run r cancelled"),
    ],
)
def test_exit_code_and_message(status, interrupted, code, message):
    outcome = execute._Outcome({"id": "r", "status": status, "error": None}, "", interrupted)
    command = click.Command("exec", callback=lambda: execute._exit_unless_completed(outcome, lambda: None))
    result = CliRunner().invoke(command)
    assert (result.exit_code, result.stderr.strip()) == (code, message)
