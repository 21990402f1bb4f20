"""A single-use worker serves one session, and is spent only once that session's files are saved."""

import shutil
import threading
from datetime import timedelta
from types import SimpleNamespace

import pytest

from oah.bootstrap.isolation.protection import require_private_credentials
from oah.cli.doctor.files import check_unsaved_pods
from oah.errors import InvalidRequest
from oah.ports.store.protocol import RunFence
from oah.settings import Settings
from oah.worker.control.retirement import Retirement
from oah.worker.sole_session import SoleSession
from oah.worker.state.lease_table import LeaseTable
from tests.support import eventually
from tests.support.agents.scripted_agent import ASK, hold, reply
from tests.support.harnesses.worker_components import build

pytestmark = pytest.mark.expensive


def start_pod(site, disk=None, *, idle=timedelta(minutes=10), wrap_store=None, **settings):
    settings = {"worker": {"single_use": True, "upload_wait_seconds": 0}, **settings}
    return site.start_worker(disk, settings=settings, rules={"warm_idle": idle}, wrap_store=wrap_store)


def warnings(site):
    return [each["code"] for each in site.client.session(site.session)["file_warnings"]]


def await_use(site, pod, use):
    eventually(lambda: {each.id: each.use for each in site.resources.broker.list_workers()}[pod.id] == use)


def worker_of(site, run):
    assert site.result(run)["status"] == "completed"
    return site.store.runs.list_attempts(run)[-1].worker_id


@pytest.mark.journey
def test_pod_takes_follow_ups_but_no_second_session_even_after_a_restart(site):
    first = start_pod(site)
    site.run()
    site.open_session()
    other = site.submit()
    site.session = "ses_1"
    assert worker_of(site, site.submit()) == first.id

    first.stop()
    restarted = start_pod(site, "disk1")
    site.client.close_session("ses_1")
    await_use(site, restarted, "spent")
    assert site.status(other) == "queued"
    fresh = start_pod(site)
    assert worker_of(site, other) == fresh.id


def test_follow_up_without_a_warm_agent_leaves_the_spare_fresh(site):
    first = start_pod(site)
    site.agent.will(["touch kept", reply(keep_warm=False)])
    site.run()
    spare = start_pod(site)
    assert worker_of(site, site.submit()) == first.id
    assert spare.context.serving.use == "fresh"


def test_sleeping_run_spends_its_pod_and_completes_in_another(site):
    first = start_pod(site, idle=timedelta(days=1))
    site.agent.will(["touch kept", ASK], "test -e kept")
    run = site.await_sleep(site.submit())
    await_use(site, first, "spent")
    second = start_pod(site)
    site.answer(run, "1")
    assert worker_of(site, run) == second.id


def test_idle_pod_stays_until_its_files_are_saved(site):
    first = start_pod(site)
    site.agent.will(["touch kept", lambda turn: first.blobs.off()], "test -e kept")
    site.run()
    eventually(lambda: site.client.workers()[0]["parked"])
    first.skip(601)
    await_use(site, first, "unsaved")
    first.blobs.on()
    await_use(site, first, "spent")
    second = start_pod(site)
    assert worker_of(site, site.submit()) == second.id


@pytest.mark.release
def test_terminating_pod_waits_out_an_outage_of_the_blob_store(site):
    pod = start_pod(site)
    site.agent.will(["touch kept", lambda turn: pod.blobs.off(), reply(keep_warm=False)], "test -e kept")
    site.run()
    pod.process.stop(timedelta(hours=4))
    eventually(pod.process.unready_reasons)
    for _ in range(3):  # More tries than a shutdown alone would make.
        calls = len(pod.blobs.calls)
        eventually(lambda calls=calls: len(pod.blobs.calls) > calls)
    assert warnings(site) == ["files_not_saved"]
    pod.blobs.on()
    assert pod.process.join(timedelta(seconds=90))
    fresh = start_pod(site)
    assert worker_of(site, site.submit()) == fresh.id


@pytest.mark.parametrize("is_saved", [True, False])
def test_pod_takes_its_next_run_without_another_pod(site, is_saved):
    pod = start_pod(site)
    site.agent.will(["touch kept", lambda turn: None if is_saved else pod.blobs.off(), reply(keep_warm=False)])
    site.run()
    await_use(site, pod, "serving" if is_saved else "unsaved")
    site.agent.will("test -e kept")
    assert worker_of(site, site.submit()) == pod.id


@pytest.mark.release
@pytest.mark.parametrize("is_first_run", [True, False])
def test_pod_stays_until_the_files_of_a_lost_attempt_are_saved(site, is_first_run):
    pod = start_pod(site)
    if not is_first_run:
        site.run()
    site.agent.will(["touch report", lambda turn: pod.blobs.off(), hold])
    run = site.submit()
    site.agent.await_hold()
    site.client.pause_session(site.session)
    recovery = site.resources.build_recovery()
    eventually(lambda: all(each.applied for each in recovery.recover_dead_workers([pod.id], by="leader")))
    eventually(lambda: warnings(site) == ["files_not_saved"], within=30)
    pod.skip(601)
    await_use(site, pod, "unsaved")
    pod.blobs.on()
    await_use(site, pod, "spent")
    assert warnings(site) == []
    site.agent.will("test -e report")
    second = start_pod(site)
    site.client.resume_session(site.session)
    assert worker_of(site, run) == second.id


def test_restarted_pod_whose_directories_were_evicted_reports_no_loss(site):
    first = start_pod(site)
    site.run()
    first.stop()
    shutil.rmtree(first.disk / "work" / site.session)
    restarted = start_pod(site, "disk1", idle=timedelta(0))
    await_use(site, restarted, "spent")
    assert warnings(site) == []


@pytest.mark.parametrize("damage", [b"", b"\xff", b"[]", b'{"here": {}}', b'{"here": 1, "previous": null}'])
def test_pod_with_a_damaged_arrival_record_warns_and_hands_over_its_session(site, caplog, damage):
    first = start_pod(site)
    site.agent.will("touch kept")
    site.run()
    first.stop()
    (first.disk / "sole-session.arrival").write_bytes(damage)
    restarted = start_pod(site, "disk1", idle=timedelta(0))
    assert "sole-session.arrival is damaged" in caplog.text
    assert "oah_session_archive_failures_total 1.0" in site.client.metrics()
    await_use(site, restarted, "spent")
    fresh = start_pod(site)
    site.agent.will("test -e kept")
    assert worker_of(site, site.submit()) == fresh.id


def test_turn_does_not_begin_if_the_pod_cannot_record_its_disk(site):
    pod = start_pod(site)
    (pod.disk / "sole-session.arrival").mkdir()
    site.agent.will("touch report")
    result = site.result(site.submit())
    assert (result["status"], result["code"]) == ("failed", "home_unavailable")
    assert not list(pod.disk.rglob("report"))


def test_pod_does_not_retire_on_facts_from_before_its_last_run(site):
    is_reading, may_continue = threading.Event(), threading.Event()

    def delay_first_read(name, method):
        if name == "get_queued_sessions" and not is_reading.is_set():
            is_reading.set()
            assert may_continue.wait(60)
        return method

    pod = start_pod(site, idle=timedelta(0), wrap_store=delay_first_read)
    site.agent.will(reply(keep_warm=False), ["touch kept", lambda turn: pod.blobs.off(), reply(keep_warm=False)])
    site.run()
    assert is_reading.wait(60)
    start_pod(site)  # It routes the next run while the first pod is still deciding.
    assert worker_of(site, site.submit()) == pod.id
    pod.await_empty()
    may_continue.set()
    await_use(site, pod, "unsaved")


@pytest.mark.journey
@pytest.mark.parametrize("interruption", ["start", "pause"])
def test_each_ready_run_gets_the_whole_time_to_start(site, tmp_path, interruption):
    """The pod is stopped, so that the test decides when its retirement polls and when a run counts as started."""
    pod = start_pod(site)
    site.agent.will(reply(keep_warm=False))
    first = site.run()["id"]
    pod.stop()
    sole, slots = SoleSession(tmp_path, pod.context.telemetry), SimpleNamespace(working=[])
    sole.bind(RunFence(site.session, first, 1, "token"))
    signals = {"is_leaving": lambda: False, "is_accepting": lambda: True, "on_change": lambda: None}
    table = LeaseTable(lease=timedelta(seconds=30), margin=timedelta(seconds=5))
    retirement = build(Retirement, pod.context, sole, table, slots, unsaved=None, **signals)

    def poll(after):
        pod.clock.skipped += after
        retirement()
        return sole.use

    site.submit()
    assert (poll(0), poll(20)) == ("serving", "serving")
    if interruption == "start":
        slots.working.append(SimpleNamespace(fence=sole.attempt))
        poll(0)
        slots.working.clear()
    else:
        site.client.pause_session(site.session)
        poll(0)
        site.client.resume_session(site.session)
    assert (poll(20), poll(20), poll(20)) == ("serving", "serving", "spent")


def leave_unsaved(site, **options):
    pod = start_pod(site, limits={"home_bytes": 100_000}, **options)
    site.agent.will(["head -c 200000 /dev/urandom > ~/download", reply(keep_warm=False)])
    site.run()
    await_use(site, pod, "unsaved")
    return pod


@pytest.mark.parametrize("fits", [False, True])
def test_persons_close_releases_an_unsaved_pod_after_a_last_try(site, caplog, fits):
    pod = leave_unsaved(site)
    eventually(lambda: "stays unsaved" in caplog.text)
    if fits:
        next(pod.disk.glob("homes/*/ses_1/download")).unlink()
    assert [each["code"] for each in site.client.close_session(site.session)["file_warnings"]] == ["files_not_saved"]
    eventually(lambda: pod.skip(3600) or pod.context.serving.use == "spent")
    assert warnings(site) == ([] if fits else ["files_not_saved"])
    assert ("discarding" in caplog.text) != fits


@pytest.mark.release
def test_automatic_close_keeps_an_unsaved_pod_and_doctor_names_it(site):
    pod = leave_unsaved(site)
    site.client.close_session(site.session)
    site.client.reopen_session(site.session)
    site.store.sessions.close_session(site.session, None, by="watch:shop")
    for _ in range(3):
        pod.skip(3600)
        pod.await_pass("retirement")
    assert pod.context.serving.use == "unsaved"
    [finding] = check_unsaved_pods(site.client.workers())
    assert "disk1" in finding.message


def test_parent_reports_its_child_which_a_fresh_pod_takes_before_older_work(site):
    first = start_pod(site)
    site.agent.will(hold)
    parent = site.submit()
    site.agent.await_hold()
    site.open_session()
    older = site.submit()
    site.open_session()
    child = site.submit(parent_run_id=parent)
    await_use(site, first, "delegating")
    second = start_pod(site)
    assert worker_of(site, child) == second.id
    await_use(site, first, "serving")
    assert site.status(older) == "queued"


@pytest.mark.journey
def test_agent_needs_isolation_or_a_user_of_its_own():
    worker = {"single_use": True, "isolation": "off"}
    require_private_credentials(Settings(worker=worker | {"agent_uid": 10002}))
    with pytest.raises(InvalidRequest, match="needs isolation"):
        require_private_credentials(Settings(worker=worker))
