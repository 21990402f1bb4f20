"""A coding agent starts with any setting in a session whose home does not exist yet."""

from pathlib import Path

import pytest

from oah.core.options import APPROVALS_WITHDRAWN
from tests.support.harnesses.terminals import bench
from tests.support.samples.spec_samples import SESSION_SAMPLES

OPTIONS = [
    *({name: SESSION_SAMPLES[name].value} for name in ("model", "effort", "instructions", "mcp_servers")),
    {"permissions": "read_only"},
    {"project_config": "none"},
    {APPROVALS_WITHDRAWN: "then"},
]


@pytest.mark.parametrize("profile", ["claude-code-headless", "codex-headless"])
def test_new_session_opens_with_each_setting(tmp_path, profile):
    with bench(tmp_path) as harness:
        for number, options in enumerate(OPTIONS):
            agent = harness.open(profile, home=str(tmp_path / f"homes/{number}"), options=options)
            assert Path(agent.spec.home).is_dir()
