"""A transcript gets a session's new paths, except where the provider has signed it."""

import pytest

from oah.core.dialogue.transcripts.relocation import relocate_records


@pytest.mark.parametrize(
    ("record", "expected"),
    [
        (
            b'{"text":"file:///d/ses_1/a.pdf and /d/ses_1"}\n',
            b'{"text":"file:///d/ses_1/new/a.pdf and /d/ses_1/new"}\n',
        ),
        (b'{"text":"/d/ses_12/a"}\n', None),
        (b'{"thinking":"/d/ses_1/a","signature":"x"}\n', None),
    ],
)
def test_paths_are_replaced_once(record, expected):
    moves = {"/d/ses_1": "/d/ses_1/new"}
    once = relocate_records(record, moves)
    assert (once, relocate_records(once, moves)) == (expected or record, once)
