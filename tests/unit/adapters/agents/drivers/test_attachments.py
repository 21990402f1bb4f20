"""An attachment from the working directory is the file that the user named."""

from dataclasses import replace

import pytest

from oah.adapters.agents.drivers.attachments import load_attachments
from oah.cli.parsing.agent_arguments import ATTACHMENT, MAX_INLINE_BYTES
from oah.core.specs.run import RunSpec
from oah.errors import AgentError
from oah.ports.agent import TurnRequest
from tests.support.agents.agent_specs import build_spec, open_files


def test_large_attachment_is_rejected_if_the_agents_copy_differs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    content = b"x" * (MAX_INLINE_BYTES + 1)
    (tmp_path / "shot.png").write_bytes(content)
    run = RunSpec.parse({"input": "go", "attachments": [ATTACHMENT.convert("shot.png", None, None)]})
    request = TurnRequest(run_id="run_1", attempt=1, input="go", options=run.options)
    files = open_files(replace(build_spec(tmp_path), cwd=str(tmp_path)))
    assert [file.data for file in load_attachments(files, request)] == [content]

    (tmp_path / "shot.png").write_bytes(b"the committed version")
    with pytest.raises(AgentError, match="content differs") as raised:
        load_attachments(files, request)
    assert raised.value.code == "input_rejected"
