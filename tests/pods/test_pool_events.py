"""Ordinary events in single-use pools lose no file without a warning, and users and operators learn their causes."""

import pytest

from tests.support.cluster.real_pods import FIND_HOLD, ON_DEMAND, Release, Script, until

pytestmark = pytest.mark.timeout(1500)

SIDECAR = {
    "name": "helper",
    "image": "images.example.com/oah:test",
    "restartPolicy": "Always",
    "args": ["sh", "-c", "until rm /tmp/crash 2>/dev/null; do sleep 0.5; done; exit 3"],
}
SOON_SPENT = {"OAH_WORKER__WARM_IDLE_SECONDS": 3}
POOLS = {
    "default": {"scaling": ON_DEMAND | {"maximum": 2}, "env": SOON_SPENT},
    "small": {"scaling": ON_DEMAND, "diskSize": "200Mi", "initContainers": [SIDECAR]},
    "mistyped": {"scaling": ON_DEMAND, "image": {"tag": "mistyped"}},
    "upgraded": {"scaling": {"minimum": 0, "maximum": 3, "spares": 0}},
}
KILL_WORKER = "kill -KILL $(cat /proc/1/task/1/children) || true"


@pytest.fixture(scope="module")
def oah(tmp_path_factory):
    with Release(tmp_path_factory.mktemp("clone")) as release:
        release.install(POOLS, image="oah")
        yield release


def change_pool(oah, name, **values):
    oah.set_pools(POOLS | {name: POOLS[name] | values}, image="oah", wait=False)


def test_restarted_container_saves_its_files_before_its_pod_goes(oah):
    failed = Script(oah, "default").hold("echo hours > report.txt", recovery={"strategy": "fail"})
    resumed = Script(oah, "default").hold("echo days > report.txt")
    pods = failed.pod, resumed.pod
    for session in (failed, resumed):
        session.inside(KILL_WORKER)

    assert failed.result()["error"]["code"] == "worker_lost"
    assert resumed.output() == "days"
    assert ([each["outcome"] for each in resumed.attempts], resumed.pod) == (["worker_lost", "completed"], pods[1])
    assert "worker_lost" in oah.shell(f"oah run show {failed.run}")
    until(lambda: not oah.pods("default").keys() & pods)
    assert failed.submit("cat report.txt").output() == "hours"
    failed.close()
    resumed.close()


def test_worker_stops_a_build_that_outgrows_its_disk_before_the_kubelet_does(oah):
    session = Script(oah, "small")
    build = "mkdir target; for i in $(seq 300); do head -c 1M /dev/zero > target/$i; sleep 0.05; done"
    session.submit(f"echo kept > report.txt; {build}")
    error = session.result()["error"]
    assert error["code"] == "disk_limit" and "the session was stopped" in error["message"]
    assert len(session.attempts) == 1
    assert session.submit("cat report.txt").result()["output"].strip() == "kept"
    session.close()


def test_pod_that_is_evicted_for_its_disk_fails_its_run_once(oah):
    session = Script(oah, "small")
    session.submit("echo saved > saved.txt").output()
    session.hold("echo lost > lost.txt")
    pod = session.pod
    session.inside("head -c 260M /dev/zero > /tmp/big", container="helper")  # The worker cannot see this file.

    error = session.result()["error"]
    assert error["code"] == "disk_limit" and "200Mi" in error["message"] and "are lost" in error["message"]
    assert len(session.attempts) == 1
    until(lambda: pod not in oah.pods("small"))
    assert oah.metric("oah_dead_pods_total", pool="small", cause="disk_limit") == 1
    assert session.submit("cat saved.txt").result()["output"].strip() == "saved"
    session.close()


def test_restart_of_a_sidecar_gives_the_run_a_warning(oah):
    session = Script(oah, "small").hold("echo done > report.txt")
    session.inside("touch /tmp/crash", container="helper")
    until(lambda: oah.metric("oah_pod_restarts_total", pool="small"))
    until(lambda: "warn by controller" in oah.shell(f"kubectl -n oah logs {session.pod} -c worker"))

    result = session.release().result()
    [warning] = result["warnings"]
    assert result["status"] == "completed" and "'helper'" in warning and "exit code 3" in warning
    session.close()


def test_run_survives_new_pods_of_both_stores(oah):
    session = Script(oah, "default").hold("echo kept > report.txt")
    pod = session.pod
    oah.shell("kubectl -n oah delete pod -l 'app.kubernetes.io/component in (postgres, valkey)'")
    oah.shell(f"kubectl -n oah exec {pod} -- {FIND_HOLD} -delete")
    oah.shell("kubectl -n oah rollout status deploy/oah-postgres deploy/oah-valkey")
    assert session.result()["output"].strip() == "kept"
    assert len(session.attempts) == 1
    session.close()


def await_explanation(oah, session, pool, words):
    """Wait until the run, `oah doctor`, the autoscaler's decision and the alert's metric all name the cause."""
    until(lambda: "cannot start" in session.wait_reason["message"] and words in session.wait_reason["message"])
    assert session.wait_reason["code"] in ("no_worker", "no_free_slot")
    assert words in oah.doctor()
    assert words in " ".join(oah.shell("oah controller decisions").split())
    until(lambda: oah.metric("oah_pods_cannot_start", pool=pool) == 1)


def test_run_waits_for_a_bad_image_with_the_reason_and_starts_once_it_is_corrected(oah):
    session = Script(oah, "mistyped").submit("echo started")
    await_explanation(oah, session, "mistyped", "oah:mistyped")
    change_pool(oah, "mistyped", image={"tag": "test"})
    assert session.output() == "started"
    until(lambda: "cannot start" not in oah.doctor())
    session.close()


def test_run_waits_for_a_full_quota_with_the_reason_and_starts_once_there_is_room(oah):
    until(lambda: not oah.pods("default"))
    oah.shell("kubectl -n oah create quota full --hard pods=1")
    try:
        until(lambda: oah.shell("kubectl -n oah get quota full -o jsonpath={.status.used.pods}"))
        session = Script(oah, "default").submit("echo started")
        await_explanation(oah, session, "default", "exceeded quota")
    finally:
        oah.shell("kubectl -n oah delete quota full")
    assert session.output() == "started"
    session.close()


def test_sessions_that_are_too_large_to_save_do_not_stop_their_pool(oah):
    download = "echo kept > report.txt; mkdir ~/tools; truncate -s 3G ~/tools/library"
    repaired, closed = (Script(oah, "default").submit(download) for _ in range(2))
    for session in (repaired, closed):
        assert "files_not_saved" in [each["code"] for each in session.result()["file_warnings"]]
    pods = repaired.pod, closed.pod
    until(lambda: [oah.workers("default")[each]["use"] for each in pods] == ["unsaved"] * 2)
    assert all(oah.metric("oah_worker_holds_unsaved", pod=each) == 1 for each in pods)

    other = Script(oah, "default").hold("echo other > report.txt")
    assert "after an hour" in oah.shell(f"oah session close {closed.id} 2>&1")
    assert all(each in oah.doctor() for each in pods)
    repaired.submit("rm -r ~/tools").output()  # The runbook's remedy, in a pool without a free pod
    assert repaired.pod == pods[0]
    assert other.release().output() == "other"
    until(lambda: pods[0] not in oah.pods("default"))
    assert repaired.submit("cat report.txt").output() == "kept"

    oah.shell(f"kubectl -n oah delete pod {pods[1]} --now")
    oah.admin.reopen_session(closed.id)
    held = closed.submit("cat report.txt; ls ~/tools/library 2>/dev/null || true")
    until(lambda: oah.admin.session(closed.id)["holds"])
    oah.admin.resume_session(closed.id)
    assert "files_outdated" in [each["code"] for each in held.result()["file_warnings"]]
    assert held.result()["output"].strip() == "kept"
    for session in (repaired, closed, other):
        session.close()


def test_upgrades_interrupt_no_run(oah):
    def terminating():
        return {name for name, each in oah.pods("upgraded").items() if "deletionTimestamp" in each["metadata"]}

    busy = [Script(oah, "upgraded").hold(f"echo {number} > report.txt") for number in range(2)]
    pods = {each.pod for each in busy}
    until(
        lambda: all(
            "karpenter.sh/do-not-disrupt" in oah.pods("upgraded")[each]["metadata"]["annotations"] for each in pods
        )
    )

    change_pool(oah, "upgraded", image={"tag": "mistyped"})
    until(lambda: "oah:mistyped" in oah.doctor() and oah.metric("oah_pods_cannot_start", pool="upgraded"))
    waiting = Script(oah, "upgraded").submit("true")  # Kubernetes may add a pod of either version for it.
    assert not terminating() & pods

    change_pool(oah, "upgraded", env={"EDITION": "2"})
    waiting.output()
    until(lambda: pods <= terminating())
    assert [oah.pods("upgraded")[each]["metadata"]["deletionGracePeriodSeconds"] for each in pods] == [
        4 * 3600 + 30
    ] * 2
    assert [each.release().output() for each in busy] == ["0", "1"]
    assert [len(each.attempts) for each in busy] == [1, 1]
    until(lambda: not pods & oah.pods("upgraded").keys())
    assert busy[0].submit("cat report.txt").output() == "0"
    for session in (*busy, waiting):
        session.close()
