"""`oah exec --attach` with a large file outside the project."""

import base64
from pathlib import Path
from types import SimpleNamespace

import pytest

from oah.cli.commands.start.exec_server import OtherServer, Service
from oah.cli.parsing.agent_arguments import (
    MAX_INLINE_BYTES,
    parse_attachment,
    parse_local_attachment,
    rebase_attachment,
)
from oah.core.options import MAX_ATTACHMENT_BYTES
from oah.errors import InvalidRequest
from oah.runtime.exec_records import ExecRecords
from oah.worker.execution.local_files import include_local_files

CONTENT = b"x" * (MAX_INLINE_BYTES + 1)


@pytest.fixture
def screenshot(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    ExecRecords(tmp_path).add("ses_1", "default")
    (tmp_path / "screen.png").write_bytes(CONTENT)
    return tmp_path / "screen.png"


def attach(file, *, has_keys=True):
    server = OtherServer(None, SimpleNamespace(data_dir=file.parent), "http://127.0.0.1:1")
    return server.attach(parse_local_attachment(str(file)), {"id": "ses_1"}, Service(has_keys=has_keys))


@pytest.mark.parametrize("case", ["own", "other session", "changed", "deleted"])
def test_only_the_commands_session_gets_the_unchanged_file(screenshot, case):
    sent = attach(screenshot)
    assert (sent["name"], "data" in sent) == ("screen.png", False)
    if case == "changed":
        screenshot.write_text("private")
    elif case == "deleted":
        screenshot.unlink()
    session = "ses_2" if case == "other session" else "ses_1"
    [found] = include_local_files({"attachments": [sent]}, session, ExecRecords(screenshot.parent))["attachments"]
    assert base64.b64decode(found.get("data", "")) == (CONTENT if case == "own" else b"")


def test_file_is_refused_for_another_server_and_above_the_limit(screenshot):
    with pytest.raises(InvalidRequest, match="copy it into"):
        attach(screenshot, has_keys=False)
    with screenshot.open("ab") as file:
        file.truncate(MAX_ATTACHMENT_BYTES + 1)
    with pytest.raises(ValueError, match="name it in the prompt"):
        attach(screenshot)


@pytest.mark.parametrize(("cwd", "name"), [("", "project/big.log"), ("project", "big.log"), ("copy", "big.log")])
def test_large_file_is_named_from_the_sessions_directory(screenshot, cwd, name):
    Path("big.log").write_bytes(CONTENT)
    assert rebase_attachment(parse_attachment("big.log"), str(screenshot.parent / cwd))["name"] == name
