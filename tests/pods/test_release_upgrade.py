"""Upgrade the previous release's chart and image to the current ones, while its single-use pods are busy."""

import subprocess

import pytest

from tests.compatibility.versions import COMMITS, PREVIOUS
from tests.support.cluster.real_pods import FIND_HOLD, ON_DEMAND, Release, Script, until
from tests.support.source import ROOT

pytestmark = pytest.mark.timeout(1500)

POOLS = {"default": {"scaling": ON_DEMAND | {"maximum": 4}}}


def test_upgrade_with_busy_pods_keeps_their_files_or_reports_the_loss(tmp_path, tmp_path_factory):
    archive = subprocess.check_output(["git", "archive", COMMITS[PREVIOUS], "deploy/helm"], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive, check=True)
    with Release(tmp_path_factory.mktemp("clone")) as oah:
        oah.install(POOLS, chart=tmp_path / "deploy/helm/oah", image="oah-previous")
        download = "echo kept > report.txt; mkdir ~/tools; truncate -s 3G ~/tools/library"
        unsaved = Script(oah, "default").submit(download)
        short, long = (Script(oah, "default").hold(f"echo {name} > report.txt") for name in ("short", "long"))
        assert "files_not_saved" in [each["code"] for each in unsaved.result()["file_warnings"]]
        old_pods = {each.pod for each in (unsaved, short, long)}
        short_pod = short.pod

        oah.set_pools(POOLS, image="oah", wait=False)
        until(lambda: "deletionTimestamp" in oah.pods("default")[short_pod]["metadata"])
        oah.shell(f"kubectl -n oah exec {short_pod} -- {FIND_HOLD} -delete")
        oah.shell("kubectl -n oah rollout status deploy")
        oah.forward()

        assert (short.output(), len(short.attempts)) == ("short", 1)
        # An old pod has hours to finish its run, which then reports to the new API.
        until(lambda: "deletionTimestamp" in oah.pods("default")[long.pod]["metadata"])
        assert (long.release().output(), len(long.attempts)) == ("long", 1)
        until(lambda: not old_pods & oah.pods("default").keys())
        assert short.submit("cat report.txt").output() == "short"
        assert unsaved.id in oah.doctor()
        held = unsaved.submit("cat report.txt; ls ~/tools/library 2>/dev/null || true")
        until(lambda: oah.admin.session(unsaved.id)["holds"])
        oah.admin.resume_session(unsaved.id)
        assert "files_outdated" in [each["code"] for each in held.result()["file_warnings"]]
        assert held.output() == "kept"
