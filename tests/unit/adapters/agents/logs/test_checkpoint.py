"""A turn can still be removed from a transcript whose paths have changed since its checkpoint."""

import json

import pytest

from oah.adapters.agents.logs.checkpoint import Checkpoint, Rewind
from oah.core.dialogue.transcripts.resume_rules import ResumeRules
from oah.core.model.storage.home import MOVES_FILE
from tests.support.agents.agent_specs import build_spec, open_files


def record(text):
    return json.dumps({"text": text}) + "\n"


@pytest.mark.parametrize("is_voided", [False, True])
def test_checkpoint_survives_a_move_to_a_longer_path(tmp_path, is_voided):
    files = open_files(build_spec(tmp_path, session_ref="talk", is_voided=lambda _: is_voided))
    rules, transcript = ResumeRules(argv=(), record="{ref}.jsonl"), tmp_path / "talk.jsonl"
    transcript.write_text(record("/old/first"))
    Checkpoint(files, rules, None).save("run_earlier", "talk", first=False)
    transcript.write_text(record("/old/first") + record("/old/second"))
    (tmp_path / MOVES_FILE).write_text(json.dumps([{"/old": "/between"}, {"/between": "/much/longer"}]))
    assert Checkpoint(files, rules, None).restore() is (Rewind.TRUNCATED if is_voided else Rewind.UNCHANGED)
    assert transcript.read_text() == record("/much/longer/first") + ("" if is_voided else record("/much/longer/second"))
    assert not (tmp_path / MOVES_FILE).exists()
