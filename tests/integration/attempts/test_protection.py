"""A protection that a worker lacks shows on its runs, in the API and in `oah doctor`."""

import pytest

from oah.cli.doctor.protection import check_protection
from oah.core.model.fleet.protection import Protection

GAP = "agents are not isolated"


def diagnose(site):
    return [(each.level, each.message) for each in check_protection(site.client.workers())]


def test_every_run_on_an_unisolated_shared_worker_has_a_warning(site):
    site.start_worker(protection=Protection(gap=GAP), rules={"expects_isolation": True})
    for _ in range(2):
        [warning] = site.run()["warnings"]
        assert GAP in warning
    assert diagnose(site) == [("warning", f"disk1: {GAP}")]


@pytest.mark.parametrize("protection", [Protection(isolation="Landlock"), Protection(gap=GAP, single_use=True)])
def test_separated_sessions_have_no_warning(site, protection):
    site.start_worker(protection=protection, rules={"expects_isolation": True})
    assert site.run()["warnings"] == []
    assert [level for level, _ in diagnose(site)] == ["ok"]


def test_only_runs_that_need_the_agents_own_sandbox_report_that_it_cannot_start(site):
    site.start_worker(protection=Protection(isolation="Landlock", agent_sandbox=False))
    assert site.run()["warnings"] == []
    site.open_session("codex-acp", permissions="all")
    assert site.run()["warnings"] == []
    site.open_session("codex-acp", permissions="edit")
    [warning] = site.run()["warnings"]
    assert "seccomp profile" in warning
    assert [level for level, _ in diagnose(site)] == ["ok", "warning"]
