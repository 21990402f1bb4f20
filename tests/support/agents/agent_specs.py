"""Build the parameters of an agent whose driver is tested without a process."""

from pathlib import PurePath

from oah.adapters.agents.session_files import SessionFiles
from oah.ports.agent import AgentSpec


def build_spec(home, **fields):
    ids = {"agent_id": "a", "session_id": "ses_1", "workspace_id": "w", "run_id": "run_0", "worker_id": "w.1"}
    return AgentSpec(**ids, profile="p", attempt=1, cwd=str(home), home=str(home), deadline_boottime=0, **fields)


def open_files(spec, sandbox=None):
    """Return a session's files, with its home as the scratch directory."""
    return SessionFiles(spec, PurePath(spec.home), sandbox)
