import pytest
from click.testing import CliRunner

from oah.cli.main import oah


@pytest.mark.parametrize("command", [["exec"], ["run", "submit", "ses_1"]])
@pytest.mark.parametrize(
    ("word", "is_text"),
    [("- a list", True), ("---\ntitle: x", True), ("--verbose is broken", True), ("--titel=a b", False), ("-Z", False)],
)
def test_text_that_starts_with_a_dash_gets_advice(command, word, is_text):
    result = CliRunner().invoke(oah, [*command, word])
    assert (result.exit_code, "put `--` before" in result.stderr) == (2, is_text)
