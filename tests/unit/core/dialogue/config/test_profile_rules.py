"""Test what a worker assumes about a profile's program."""

from oah.core.dialogue.config.profile import Kind, Profile


def test_program_without_a_transcript_may_be_a_shell():
    kinds = (Kind.ACP, Kind.SCREEN, Kind.MARKER)
    assert [Profile(name="x", kind=kind, messages=True).has_model for kind in kinds] == [True, False, False]
    assert Profile(name="x", kind=Kind.HEADLESS, tables={"signals": {}}).has_model
