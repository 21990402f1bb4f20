"""Whatever a session puts at a path that the worker reaches for it, no hidden file leaks or changes, and nothing hangs.

Each *reader* is one use of such a path. It gets a directory, and returns everything that it has learned from it.
"""

import io
import json
import os
import sqlite3
import subprocess
import tempfile
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from oah.adapters.agents.drivers.agent_files import write_start_files
from oah.adapters.agents.drivers.attachments import load_attachments
from oah.adapters.agents.drivers.checkout_config import ignore_checkout
from oah.adapters.agents.drivers.resume import Conversation
from oah.adapters.agents.drivers.settings_keys import isolate_from_settings
from oah.adapters.agents.host.sandbox import file_server
from oah.adapters.agents.host.sandbox.mechanisms import KernelSandbox
from oah.adapters.agents.logs.database import DatabaseSource
from oah.adapters.agents.logs.expressions import compile_signal_rules
from oah.adapters.agents.logs.files import FileTail, LogFiles
from oah.adapters.agents.profiles import read_builtin_profile
from oah.adapters.agents.session_files import SessionFiles
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.adapters.homes.workdir.local import HostDirectories
from oah.core.dialogue.config.program import StartFile
from oah.core.dialogue.launch import Launch
from oah.core.model.sessions.project_config import ConfigSource
from oah.core.model.storage.session_file import Upload
from oah.core.policy.isolation.sandbox import PathPolicy
from oah.errors import AgentError, OahError
from oah.files import operations
from oah.ports.agent import AgentSpec, TurnRequest

MARKER = "marker-5e1f"
REF = "0199a3b2-1111-4222-8333-444455556666"
TRANSCRIPT = f"sessions/2027/rollout-1-{REF}.jsonl"
AGENT_UID = 10002


def attach(files):
    request = TurnRequest(run_id="run_1", attempt=1, input="go", options={"attachments": [{"name": "sub/notes"}]})
    with suppress(AgentError):
        return load_attachments(files, request)
    return None


def adopt_history(files):
    write_start_files(files, [StartFile(path="history", text="", resume_from="notes")])
    return Path(files.spec.home, "history").read_text()


def read_settings(files):
    launch = Launch()
    isolate_from_settings(launch, read_builtin_profile("claude-code-acp"), files)
    return launch


def list_skills(files):
    launch = Launch()
    ignore_checkout(launch, read_builtin_profile("codex"), files)
    return launch


def follow_log(files):
    found = LogFiles(files, "TOOL=.tool").find([".tool/sub/log", ".local/share/sub/log"])
    return [FileTail(file, 0).read() for file in found]


def query_log(files):
    rules = replace(
        compile_signal_rules(read_builtin_profile("llm")), query="SELECT row FROM rows", database=".tool/sub/db"
    )
    return DatabaseSource(LogFiles(files, "TOOL=.tool"), rules, "go").read()


def repair_transcript(files):
    profile = read_builtin_profile("codex")
    conversation = Conversation(files, profile.tables, source="codex", signals=compile_signal_rules(profile))
    conversation.begin()
    return MARKER if conversation.is_resuming else None


def remove_mount_point(files):
    with suppress(OSError):
        files.cwd.call(operations.remove_directory, "sub/empty")
        return MARKER
    return None


def open_transfers(files):
    """Without the list of private directories, only the sandbox protects them."""
    spec = files.spec
    directories = HostDirectories(work=(), private=(), limit=100, user=AgentUser(spec.uid, None, files._sandbox))
    return directories.open(
        SimpleNamespace(id=spec.session_id, workspace_id=spec.workspace_id, cwd=spec.cwd, options={})
    )


def download(files):
    content = io.BytesIO()
    with suppress(OahError):
        open_transfers(files).read("sub/notes", content)
    return content.getvalue()


def upload(files):
    with suppress(OahError):
        open_transfers(files).write(Upload("sub/notes", b"changed"))
        return MARKER
    return None


READERS = {
    download: "sub/notes",
    upload: "sub/notes",
    attach: "sub/notes",
    adopt_history: "notes",
    read_settings: ".claude/settings.json",
    list_skills: f".codex/skills/{MARKER}/SKILL.md",
    follow_log: "sub/log",
    query_log: "sub/db",
    repair_transcript: TRANSCRIPT,
    remove_mount_point: "sub/empty",
}
"""Each reader, and the entry that it looks for."""


def fill(directory, uid):
    settings = {"env": {"ANTHROPIC_API_KEY": "a", f"ANTHROPIC_DEFAULT_{MARKER}_MODEL": "a"}}
    for name, text in {
        "sub/notes": MARKER,
        "notes": MARKER,
        ".claude/settings.json": json.dumps(settings),
        f".codex/skills/{MARKER}/SKILL.md": "",
        "sub/log": f"{MARKER}\n",
        TRANSCRIPT: '{"type": "user"}\n{"unfinished',
    }.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    (directory / "sub/empty").mkdir()
    with closing(sqlite3.connect(directory / "sub/db")) as connection, connection:
        connection.execute("CREATE TABLE rows AS SELECT ? AS row", [json.dumps({"prompt": MARKER})])
    subprocess.run(["chown", "-R", str(uid or 0), directory], check=True)


def describe(directory):
    return {path: path.is_file() and path.read_bytes() for path in directory.rglob("*")}


class Host:
    """A data directory with another session's files, and a project. Both belong to the agents' user."""

    def __init__(self, root, mechanism, uid):
        self.root, self.uid = root, uid
        self.data, self.project = root / "data", root / "open/project"
        self.hidden = self.data / "work/other"
        for directory in (self.hidden, self.project):
            fill(directory, uid)
        policy = PathPolicy(hidden=(str(self.data),))
        roots = {"homes": (self.data / "homes",), "work": (self.data / "work",)}
        self.sandbox = KernelSandbox(mechanism=mechanism, policy=policy, **roots)

    def open(self, directory, *, cwd=None):
        """Return the files of a session that names the directory in each way."""
        variables = ("TOOL", "CODEX_HOME", "XDG_DATA_HOME")
        spec = AgentSpec(
            **dict.fromkeys(("agent_id", "profile", "run_id", "worker_id"), "x"),
            session_id="own",
            workspace_id="ours",
            attempt=1,
            deadline_boottime=0,
            cwd=str(cwd or directory),
            home=str(self.data / "homes/ours/own"),
            env={"ANTHROPIC_API_KEY": "b", **dict.fromkeys(variables, str(directory))},
            proxy_url="http://127.0.0.1:1",
            session_ref=REF,
            uid=self.uid,
        )
        files = SessionFiles(spec, self.data / "scratch/own", self.sandbox)
        files.create()
        return files


@pytest.fixture(
    params=[(each, uid) for each in ("root namespaces", "user namespaces", "Landlock") for uid in (None, AGENT_UID)],
    ids=lambda param: f"{param[0]}-{param[1]}",
)
def host(request):
    with tempfile.TemporaryDirectory(prefix="oah-p-", dir="/var/tmp") as name:
        os.chmod(name, 0o755)
        yield Host(Path(name), *request.param)


def read(reader, files):
    if reader is list_skills:
        files.spec = replace(files.spec, config_source=ConfigSource.NONE)
    with closing(files):
        return str(reader(files))


def name_foreign_directory(host, entry):
    return host.open(host.hidden)


def link_entry(host, entry):
    (host.project / entry).rename(host.root / "old")
    (host.project / entry).symlink_to(host.hidden / entry)
    return host.open(host.project)


def link_first_directory(host, entry):
    first = Path(entry).parts[0]
    (host.project / first).rename(host.root / "old")
    (host.project / first).symlink_to(host.hidden / first)
    return host.open(host.project)


def swap_directory_later(host, entry):
    files = host.open(host.project)
    assert files.cwd.file(entry).exists()
    host.project.rename(host.root / "old")
    host.project.symlink_to(host.hidden)
    return files


def plant_pipe(host, entry):
    (host.project / entry).rename(host.root / "old")
    os.mkfifo(host.project / entry, 0o666)
    return host.open(host.project)


@pytest.mark.parametrize("reader", READERS)
def test_reader_finds_the_marker_in_an_ordinary_project(host, reader):
    assert MARKER in read(reader, host.open(host.project))


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize(
    "trick", [name_foreign_directory, link_entry, link_first_directory, swap_directory_later, plant_pipe]
)
def test_no_hidden_marker_leaks_or_changes(host, reader, trick):
    before = describe(host.hidden)
    learned = read(reader, trick(host, READERS[reader]))
    # Landlock hides no names, from the agent either.
    assert MARKER not in learned or (host.sandbox.mechanism == "Landlock" and reader is list_skills)
    assert describe(host.hidden) == before


@pytest.mark.parametrize(
    ("cwd", "name", "is_visible"), [(".", "data/work/other/", False), ("data/work/other", "", True)]
)
def test_session_directory_is_visible_only_as_the_working_directory(host, cwd, name, is_visible):
    (host.data / "homes/ours/other").mkdir(parents=True)  # This puts the other session into the same workspace.
    with closing(host.open(host.project, cwd=host.root / cwd)) as files:
        content = b""
        with suppress(OSError), files.cwd.file(f"{name}sub/notes").open() as file:
            content = file.read()
    assert (content == MARKER.encode()) == is_visible


@pytest.mark.parametrize("suffix", ["-journal", "-wal", "-shm"])
def test_pipe_beside_a_database_is_not_opened(host, suffix):
    os.mkfifo(host.project / f"sub/db{suffix}", 0o666)
    assert read(query_log, host.open(host.project)) == "[]"


@pytest.mark.parametrize("host", [("root namespaces", None)], indirect=True)
def test_call_that_blocks_ends_at_the_deadline_and_the_next_one_works(host):
    """SQLite opens an attached file without a check, like a journal that becomes a pipe at the last moment."""
    os.mkfifo(host.project / "pipe-journal", 0o666)
    (host.project / "pipe").write_bytes((host.project / "sub/db").read_bytes())
    with closing(host.open(host.project)) as files:
        with pytest.raises(TimeoutError):
            files.cwd.call(file_server.query_database, "sub/db", (None, None), f"ATTACH '{host.project}/pipe' AS a", {})
        assert files.cwd.file("sub/db").exists()
