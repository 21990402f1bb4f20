"""Commands of an agent that outlives its runs find the current run in the scratch directory."""

import os
import sys

import pytest

from oah.cli import main
from oah.client import OwnRun
from oah.client.endpoint import resolve_endpoint
from oah.errors import InvalidRequest

URL = "http://127.0.0.1:9"


@pytest.fixture
def begin_run(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", {"OAH_SCRATCH": str(tmp_path), "OAH_RUN_ID": "run_1", "HOME": str(tmp_path)})

    def begin(number):
        (tmp_path / "run.env").write_text(f"OAH_RUN_ID=run_{number}\nOAH_RUN_KEY=key-{number}\nOAH_API_URL={URL}\n")

    return begin


def test_sdk_follows_the_current_run(begin_run):
    with pytest.raises(InvalidRequest, match="not inside a run"):
        OwnRun()
    for number in (1, 2):
        begin_run(number)
        with OwnRun() as run:
            assert run.run_id == f"run_{number}"
        assert resolve_endpoint(None, None) == (URL, f"key-{number}")


@pytest.mark.parametrize("name", ["OAH_API_URL", "OAH_API_KEY", "OAH_RUN_KEY"])
def test_explicit_server_or_key_wins(begin_run, name):
    begin_run(2)
    os.environ[name] = "http://127.0.0.1:10"
    url, key = resolve_endpoint(None, None)
    assert (url == URL, key == "key-2") == (False, False)


def test_command_gets_the_current_runs_variables(begin_run, monkeypatch):
    begin_run(2)
    seen = {}
    monkeypatch.setattr(main, "tune_gc_for_command", lambda: None)
    monkeypatch.setitem(sys.modules, "httpx._main", sys.modules.get("httpx._main"))
    monkeypatch.setattr(main.oah, "main", lambda **_: seen.update(os.environ))
    main.main()
    assert [seen[name] for name in ("OAH_RUN_ID", "OAH_RUN_KEY", "OAH_API_URL")] == ["run_2", "key-2", URL]
