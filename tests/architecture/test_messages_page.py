"""Check the diagram in the messages documentation."""

from oah.core.message_states import MESSAGE
from tests.support.source import ROOT

PAGE = ROOT / "docs" / "explanation" / "messages.md"


def test_diagram_matches_transition_table() -> None:
    assert f"```mermaid\n{MESSAGE.mermaid()}\n```" in PAGE.read_text()
