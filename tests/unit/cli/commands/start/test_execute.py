"""A limit of `oah exec` covers all the runs of the command."""

from types import SimpleNamespace

import pytest

from oah.cli.commands.start import execute
from oah.cli.commands.start.exec_options import ExecOptions
from oah.errors import OahError


def test_runs_after_a_refusal_share_the_limit(monkeypatch, capsys):
    submitted, follower = [], SimpleNamespace(refusal="use logging", shown="")
    run = {
        "id": "r",
        "session_id": "s",
        "patch": None,
        "usage": {"input_tokens": 30, "output_tokens": None, "cached_tokens": None, "cost_usd": 0.75},
    }
    client = SimpleNamespace(submit=lambda session, prompt, **limits: submitted.append(limits) or run)
    monkeypatch.setattr(execute, "_follow_or_cancel", lambda *_, **__: False)
    monkeypatch.setattr(execute, "RunFollower", lambda *_, **__: follower)
    options = ExecOptions(run_spec={"max_tokens": 100, "max_cost_usd": 1.0})
    monkeypatch.setattr(execute, "_collect_result", lambda *_: run)
    with pytest.raises(OahError) as stopped:
        execute._converse(
            SimpleNamespace(client=client, shared=False, local=True, work_dir=None), {}, "r", None, options
        )
    assert stopped.value.code == "usage_limit"
    assert submitted == [{"max_tokens": 70, "max_cost_usd": 0.25}]
    assert capsys.readouterr().err.count("until your refusal, tokens: 30 ") == 2
