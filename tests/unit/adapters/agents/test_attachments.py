"""Test that an attachment which is too large to send is the file that the user named."""

from types import SimpleNamespace

import pytest

from oah.adapters.agents.drivers.attachments import load_attachments
from oah.cli.agent_arguments import ATTACHMENT, MAX_INLINE_BYTES
from oah.core.specs.run import RunSpec
from oah.errors import AgentError
from oah.ports.agent import TurnRequest


def test_large_attachment_is_rejected_if_the_agents_copy_differs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    content = b"x" * (MAX_INLINE_BYTES + 1)
    (tmp_path / "shot.png").write_bytes(content)
    run = RunSpec.parse({"input": "go", "attachments": [ATTACHMENT.convert("shot.png", None, None)]})
    request = TurnRequest(run_id="run_1", attempt=1, input="go", options=run.options)
    spec = SimpleNamespace(cwd=str(tmp_path), uid=None)
    assert [file.data for file in load_attachments(spec, request)] == [content]

    (tmp_path / "shot.png").write_bytes(b"the committed version")
    with pytest.raises(AgentError, match="content differs") as raised:
        load_attachments(spec, request)
    assert raised.value.code == "input_rejected"
