"""Test `oah db prune` with the configured retention rules."""

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from oah.cli.main import oah
from tests.support.harnesses.retention import DAY, age_all, done
from tests.support.harnesses.store_driver import StoreDriver


@pytest.fixture
def run(store_driver: StoreDriver, monkeypatch: pytest.MonkeyPatch, short_tmp: Path) -> Any:
    monkeypatch.chdir(short_tmp)
    monkeypatch.setenv("OAH_DATA_DIR", str(short_tmp / "d"))
    monkeypatch.setenv("OAH_DATABASE_URL", store_driver.url)

    def call(*args: str) -> Any:
        result = CliRunner().invoke(oah, ["db", "prune", *args])
        assert result.exit_code == 0, result.output
        return result.stdout

    return call


def test_prune_deletes_rows_counted_by_dry_run(
    store_driver: StoreDriver, run: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(3):
        done(store_driver, f"r{number}")
    age_all(store_driver, 20 * DAY)
    done(store_driver, "young")
    assert json.loads(run("--dry-run", "--json"))["pruned"]["events"] == 9
    assert "runs: 0 would be deleted" in run("--dry-run").splitlines()
    monkeypatch.setenv("OAH_RETENTION__RUNS_DAYS", "15")
    assert json.loads(run("--dry-run", "--json"))["pruned"]["runs"] == 3
    report = json.loads(run("--json"))
    assert (report["dry_run"], report["pruned"]["events"], report["pruned"]["runs"]) == (False, 9, 3)
    assert set(json.loads(run("--json"))["pruned"].values()) == {0}
    assert store_driver.run("young").result == "done"
