"""An attachment from the working directory is the file that the user named, and one that the session may read."""

from types import SimpleNamespace

import pytest

from oah.adapters.agents.drivers.attachments import load_attachments
from oah.adapters.agents.host.sandbox.mechanisms import KernelSandbox
from oah.adapters.agents.logs.locations import add_locations
from oah.cli.agent_arguments import ATTACHMENT, MAX_INLINE_BYTES
from oah.core.policy.isolation.sandbox import PathPolicy
from oah.core.specs.run import RunSpec
from oah.errors import AgentError
from oah.ports.agent import AgentSpec, TurnRequest


def test_large_attachment_is_rejected_if_the_agents_copy_differs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    content = b"x" * (MAX_INLINE_BYTES + 1)
    (tmp_path / "shot.png").write_bytes(content)
    run = RunSpec.parse({"input": "go", "attachments": [ATTACHMENT.convert("shot.png", None, None)]})
    request = TurnRequest(run_id="run_1", attempt=1, input="go", options=run.options)
    spec = SimpleNamespace(cwd=str(tmp_path), uid=None, may_access=lambda _: True)
    assert [file.data for file in load_attachments(spec, request)] == [content]

    (tmp_path / "shot.png").write_bytes(b"the committed version")
    with pytest.raises(AgentError, match="content differs") as raised:
        load_attachments(spec, request)
    assert raised.value.code == "input_rejected"


@pytest.mark.parametrize(
    ("cwd", "name", "is_attached"),
    [
        (".", "notes", True),
        (".", "data/work/own/notes", True),
        ("data/work/sibling", "notes", True),
        (".", "data/notes", False),
        (".", "data/work/sibling/notes", False),
        (".", "data/work/foreign/notes", False),
        ("link", "data/notes", False),
    ],
)
def test_attachment_is_limited_to_what_the_sandbox_shows(tmp_path, cwd, name, is_attached):
    data = tmp_path / "data"
    for directory in ("homes/ours/own", "homes/ours/sibling", "work/own", "work/sibling", "work/foreign", ".", ".."):
        (data / directory).mkdir(parents=True, exist_ok=True)
        (data / directory / "notes").write_text("marker")
    (tmp_path / "link").symlink_to(".")
    policy = PathPolicy(hidden=(str(data),), readable=(str(data / "work/own"),))
    sandbox = KernelSandbox(mechanism="user namespaces", policy=policy, homes=(data / "homes",), work=(data / "work",))
    names = {"agent_id": "x", "session_id": "own", "workspace_id": "ours", "profile": "x", "run_id": "x"}
    places = {"cwd": str(tmp_path / cwd), "home": str(data / "homes/ours/own")}
    spec = add_locations(AgentSpec(**names, **places, worker_id="x", attempt=1, deadline_boottime=0), sandbox)
    request = TurnRequest(run_id="run_1", attempt=1, input="go", options={"attachments": [{"name": name}]})
    if is_attached:
        assert [file.data for file in load_attachments(spec, request)] == [b"marker"]
    else:
        with pytest.raises(AgentError, match="cannot attach") as raised:
            load_attachments(spec, request)
        assert raised.value.code == "input_rejected"
