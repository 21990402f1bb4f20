"""Test what sessions store, and how operators measure and bound it."""

import json
import math
import random
import shutil
import threading
from dataclasses import replace
from datetime import timedelta

import pytest
from click.testing import CliRunner

from oah.adapters.blobs.s3 import S3Blobs
from oah.adapters.homes.snapshots.store import SnapshotStore
from oah.bootstrap.maintenance.storage_limits import build_storage_upkeep, open_session_storage
from oah.cli.main import oah
from oah.core.model.storage.session_file import Upload
from oah.core.policy.maintenance.retention import RetentionKind
from oah.errors import Conflict
from oah.services.maintenance.shared_base_collection import collect_base, list_expired_bases
from tests.support import eventually
from tests.support.harnesses.store_driver import RawDatabase

pytestmark = pytest.mark.expensive

FILES = {"app": b"1\n", "lock": b"1\n", "large": random.Random(1).randbytes(500_000)}
SETUP = {"setup": "mkdir node_modules; head -c 500000 /dev/urandom > node_modules/a", "setup_inputs": ["lock"]}
PUBLISH = {"title": "Mine", "body": ""}
NOW = timedelta(0)


@pytest.fixture
def site(open_site):
    return open_site(FILES)


@pytest.fixture
def storage(site):
    with open_session_storage(site.build_settings("api")) as opened:
        closer = replace(opened.idle_sessions, forge=site.server, secrets=site.resources.secrets)
        yield replace(opened, idle_sessions=closer)


@pytest.fixture
def command(site, sqlite_url):
    def run(line, *, typed=None, **variables):
        env = {"OAH_DATABASE_URL": sqlite_url, "OAH_DATA_DIR": str(site.root), **variables}
        return CliRunner().invoke(oah, [*line.split(), "--json"], env=env, input=typed)

    return run


def stored_bytes(site):
    return sum(size for root in ("homes/", "bases/") for _, size in site.resources.blobs.sizes(root))


def start_session(site, script=":", *, publish=None, **fields):
    """Run a new session's first turn, and return the bytes that it stored."""
    before = stored_bytes(site)
    site.open_session(**{"repository": site.repository(), **fields})
    site.agent.will(script)
    result = site.run(publish=publish)
    assert (result["code"], result["warnings"]) == (None, [])
    return stored_bytes(site) - before


def move(site):
    site.worker.drain()
    site.worker.stop()
    site.start_worker()


def decide(storage, age=NOW, **options):
    return {idle.session.id: reason for idle, reason in storage.idle_sessions.close(age, **options)}


def drain_and_decide(site, storage):
    site.worker.drain()
    eventually(lambda: "busy" not in decide(storage, dry_run=True).values())
    return decide(storage)


@pytest.mark.release
def test_checkout_history_and_setup_are_stored_once_per_workspace(site, command):
    repository = site.repository(**SETUP)
    first = start_session(site, repository=repository)
    assert first < 1_050_000
    assert start_session(site, repository=repository) < first * 0.02
    site.server.on("main", "echo 2 > app")
    move(site)
    assert start_session(site, "grep -q 2 app; git fsck", repository=repository) < first * 0.02
    site.client.create_workspace("other")
    assert start_session(site, repository=repository, workspace="other") > first * 0.98

    rows = {row["workspace"]: row for row in json.loads(command("blobs usage").stdout)["items"]}
    assert {name: row["sessions"] for name, row in rows.items()} == {"default": 3, "other": 1, "-": 0}
    assert sum(row["session_bytes"] + row["shared_bytes"] for row in rows.values()) == stored_bytes(site)
    assert rows["other"]["shared_bytes"] > first * 0.98


def test_fork_outlives_its_source_the_caches_and_the_forge(site):
    start_session(site, "echo mine > app; sha1sum app large node_modules/a > sums", repository=site.repository(**SETUP))
    site.session = site.client.fork_session(site.session)["id"]
    for path in ("blobs/homes/ses_1", "blobs/homes/setups", "server.git"):
        shutil.rmtree(site.root / path)
    blobs = site.resources.blobs
    assert [collect_base(blobs, base) for base in list_expired_bases(blobs, now=math.inf)] == [False, False]
    move(site)
    site.agent.will("sha1sum -c sums && git fsck")
    result = site.run()
    assert (result["code"], result["file_warnings"]) == (None, [])


def test_uncached_setup_and_the_agents_files_stay_out_of_the_base(site):
    repository = site.repository(setup=SETUP["setup"])
    start_session(site, "head -c 500000 /dev/urandom > private", repository=repository)
    assert sum(size for _, size in site.resources.blobs.sizes("bases/")) < 550_000


def test_clone_beside_other_files_does_not_become_a_base(site):
    site.open_session(repository=site.repository())
    top = site.start_worker().disk / "work" / site.session
    top.mkdir(parents=True)
    (top / "private").write_text("left by an earlier attempt")
    site.agent.will("test -e private")
    assert site.run()["code"] is None
    assert list(site.resources.blobs.sizes("bases/")) == []


def test_session_keeps_its_own_copy_if_the_base_cannot_be_written(site):
    site.resources.blobs.put("bases", b"in the way")
    site.open_session(repository=site.repository())
    result = site.run()
    assert (result["code"], result["file_warnings"]) == (None, [])
    assert "its own copy" in str(result["warnings"]) and stored_bytes(site) > 500_000


def test_expired_snapshots_are_collected_without_another_save(site, storage):
    start_session(site, "head -c 300000 /dev/urandom > old", repository=None)
    site.agent.will("rm old; echo > new")
    site.run()
    expiring = replace(storage, history=NOW)
    assert (storage.prune()["snapshots"], expiring.prune(dry_run=True)["snapshots"]) == (0, 1)
    assert stored_bytes(site) > 300_000
    assert expiring.prune() == {"snapshots": 1, "bases": 0, "idle_routes": 0} and stored_bytes(site) < 10_000


def test_orphaned_blobs_are_listed_and_deleted_only_on_request(site, storage, command):
    start_session(site, "echo > file", repository=site.repository(**SETUP))
    site.open_session()
    site.client.close_session(site.session)
    site.open_session()
    blobs, new_fork = site.resources.blobs, site.resources.ids.new("ses")
    blobs.put("homes/ses_3/p1-a", b"first save")
    kept = set(blobs.keys())
    orphans = ["homes/ses_2/", "homes/ses_9/", "outputs/run_9/", "recordings/run_9/"]
    for prefix in (*orphans, f"homes/{new_fork}/"):
        blobs.put(f"{prefix}p1-a", b"lost")
    storage.prune()

    def prune(options, **arguments):
        return [each["prefix"] for each in json.loads(command(f"blobs prune {options}", **arguments).stdout)["items"]]

    assert prune("--dry-run") == orphans[1:]
    assert all(command("blobs prune", typed=answers).exit_code for answers in ("n\n", "y\nn\n"))
    assert prune("--min-age-minutes 0 --yes --delete-unknown-sessions") == sorted([*orphans, f"homes/{new_fork}/"])
    assert set(blobs.keys()) == kept


def test_leader_exports_the_stored_bytes(site):
    size = start_session(site, "echo > file", repository=None)
    build_storage_upkeep(site.resources)(lambda: True)
    assert f'oah_stored_bytes{{kind="sessions",workspace="default"}} {size}.0' in str(
        site.resources.telemetry.exposition()
    )


@pytest.mark.release
def test_idle_sessions_are_closed_unless_they_hold_work(site, storage):
    start_session(site, "echo 2 > app", publish={**PUBLISH, "pull_request": True})
    start_session(site, "echo 3 > app", publish=PUBLISH)
    site.run()
    start_session(site, "echo 4 > app", publish=PUBLISH)
    site.agent.will("echo 5 > app")
    site.run()
    site.run()
    start_session(site, "echo > report", repository=None)
    start_session(site, "echo > ~/conversation", repository=None)
    site.worker.drain()
    site.open_session()
    site.client.create_schedule("nightly", "0 3 * * *", run={"input": "Work."}, session_id=site.session)
    site.open_session()
    site.submit()
    reasons = ["open_pull_request", None, "unpublished_work", "has_files", None, "automated", "busy"]
    expected = {f"ses_{number}": reason for number, reason in enumerate(reasons, 1)}
    assert decide(storage, timedelta(days=1)) == {}
    assert decide(storage, dry_run=True) == expected

    retention = site.store.retention
    retention.prune(RetentionKind.EVENTS, NOW, after=None, limit=100)
    assert len(retention.find_prunable_runs(NOW, after=None, limit=100).ids) == 3
    # Release 0.7.0 also deleted the runs that describe an open task.
    assert retention.prune_runs([each["id"] for each in site.client.runs()], NOW) == 8
    assert decide(storage) == expected
    assert {each["id"] for each in site.client.sessions(state="closed")} == {"ses_2", "ses_5"}

    site.server.merge("squash", delete=True)
    without_forge = replace(storage, idle_sessions=replace(storage.idle_sessions, allowed=()))
    assert decide(without_forge)["ses_1"] == "unreadable_pull_request"
    assert decide(storage)["ses_1"] is None
    assert decide(storage, discard_work=True) == {"ses_3": None, "ses_4": None, "ses_6": "automated", "ses_7": "busy"}


def test_other_change_of_the_published_size_keeps_the_session_open(site, storage):
    start_session(site, "echo 2 > app", publish=PUBLISH)
    site.client.upload_file(site.session, "app", b"3\n")
    assert site.run()["diff"]["files"] == 0
    assert drain_and_decide(site, storage) == {"ses_1": "unpublished_work"}


@pytest.mark.parametrize("is_saved", [False, True])
def test_local_session_does_not_move_without_an_upload_that_only_its_host_has(site, is_saved):
    local = {"homes_mode": "local"}
    site.start_worker("first", settings=local)
    site.agent.will("echo 1 > own")
    site.run()
    site.store.uploads.record_written(site.session, Upload("notes", b"text"))
    if is_saved:
        site.run()
    site.worker.stop()
    lost = [(site.session, site.store.sessions.get_session(site.session, None).home.place)]
    site.store.conversations.unbind_homes(lost)  # The leader does this when the wait for the host is over.

    site.start_worker("second", settings=local)
    run = site.submit()
    if not is_saved:
        assert "notes" in str(site.await_hold(run))
        site.store.conversations.unbind_homes(lost)
        site.client.resume_session(site.session)
    assert [each["code"] for each in site.result(run)["file_warnings"]][-1] == "files_moved"


@pytest.mark.release
def test_stash_or_commit_on_another_branch_keeps_the_session_open(site, storage):
    start_session(site, "echo 2 > app; git stash -q")
    start_session(site, "git switch -qc other; echo 2 > app; git commit -qam Two; git switch -q -; git pack-refs --all")
    start_session(site, "git branch unused")
    site.server.on("main", "echo 3 > app")
    site.run()
    assert drain_and_decide(site, storage) == {"ses_1": "unpublished_work", "ses_2": "unpublished_work", "ses_3": None}


@pytest.mark.parametrize("kind", ["repository", "worktree"])
def test_nested_worktree_or_staged_change_keeps_the_session_open(open_site, kind):
    site = open_site({"app": b"1\n", ".gitignore": b"deps/\n"})
    site.start_worker(settings={"worker": {"repositories": ("ssh://", str(site.root))}})
    fields = {} if kind == "repository" else {"repository": None, "worktree": {"repo": str(site.server.clone)}}
    start_session(site, "git worktree add -qb side deps/wt; echo work > deps/wt/fix", **fields)
    start_session(site, "echo 2 > app; git add app; echo 1 > app", **fields)
    start_session(site, "git status", **fields)
    reason = "unpublished_work" if kind == "repository" else "unapplied_work"
    with open_session_storage(site.build_settings("api")) as storage:
        assert drain_and_decide(site, storage) == {"ses_1": reason, "ses_2": reason, "ses_3": None}


def test_verdict_is_remembered_until_the_session_changes(site, storage):
    start_session(site, "echo > report", repository=None)
    blobs = site.root / "blobs"
    blobs.rename(site.root / "away")
    assert drain_and_decide(site, storage) == {"ses_1": "has_files"}
    assert [idle.verdict for idle in storage.sessions.find_idle(NOW, None)] == [None]
    (site.root / "away").rename(blobs)
    assert decide(storage) == {"ses_1": "has_files"}

    without_blobs = replace(storage, idle_sessions=replace(storage.idle_sessions, snapshots=None))
    assert decide(without_blobs) == {"ses_1": "has_files"}
    assert decide(without_blobs, list_all=False) == {}
    move(site)
    site.agent.will("rm report")
    site.run()
    assert drain_and_decide(site, storage) == {"ses_1": None}


def test_large_attachment_keeps_a_session_open_only_if_the_agent_has_edited_it(site, storage):
    for script in (":", "sed -i s/x/y/ .oah-attachments/*/*"):
        site.open_session()
        site.agent.will(script)
        assert site.run(attachments=[b"x" * 1_000_000])["code"] is None
    assert drain_and_decide(site, storage) == {"ses_1": None, "ses_2": "has_files"}


def test_idle_route_is_closed_only_if_it_has_no_files(site, storage, command, sqlite_url):
    for script in (":", "echo > file", ":"):
        start_session(site, script, repository=None)
    for name in ("ses_1", "ses_2"):
        RawDatabase(sqlite_url).query("INSERT INTO bus_routes VALUES (?, 'shell', 'default', ?)", name, name)
    site.worker.drain()
    eventually(lambda: "busy" not in decide(storage, dry_run=True).values())
    assert json.loads(command("db prune").stdout)["pruned"]["idle_routes"] == 0
    assert json.loads(command("db prune", OAH_BUS__IDLE_ROUTE_DAYS="1e-10").stdout)["pruned"]["idle_routes"] == 1
    assert [site.client.session(f"ses_{number}")["state"] for number in (1, 2, 3)] == ["closed", "open", "open"]


def test_closed_session_explains_its_refusals(site, storage, command):
    start_session(site, "echo > file", repository=None)
    assert drain_and_decide(site, storage) == {"ses_1": "has_files"}
    site.client.close_session(site.session)
    with pytest.raises(Conflict) as refused:
        site.submit()
    assert "oah session reopen ses_1" in refused.value.hint
    command("db prune", OAH_RETENTION__HOMES_DAYS="1e-10")
    with pytest.raises(Conflict, match="retention has deleted"):
        site.client.fork_session(site.session)


@pytest.mark.journey
def test_rule_is_off_by_default_and_both_commands_have_a_dry_run(site, command):
    site.open_session()
    rule = {"OAH_RETENTION__IDLE_SESSIONS_DAYS": "1e-10"}
    assert "idle_sessions" not in json.loads(command("db prune").stdout)["pruned"]
    assert json.loads(command("db prune --dry-run", **rule).stdout)["pruned"]["idle_sessions"] == 1
    assert json.loads(command("db close-idle --days 0 --dry-run").stdout)["items"][0]["action"] == "would_close"
    assert command("db close-idle --days 0 --workspace missing").exit_code
    assert site.client.session(site.session)["state"] == "open"
    command("db prune", **rule)
    assert site.client.session(site.session)["state"] == "closed"
    [entry] = site.client.audit(action="session.closed")
    assert (entry["subject"], entry["data"]["reason"]) == (site.session, "idle")


def test_small_save_lists_once_and_uploads_all_packs_together(site, monkeypatch):
    start_session(site, "echo 1 | tee file > ~/note", repository=None)
    put, packs = site.resources.blobs.put, threading.Barrier(4, timeout=30)

    def put_together(key, data):
        if "/p" in key:
            packs.wait()
        put(key, data)

    monkeypatch.setattr(site.resources.blobs, "put", put_together)
    monkeypatch.setattr(site.resources.blobs, "map_requests", S3Blobs("bucket").map_requests)
    site.worker.blobs.calls.clear()
    site.agent.will("echo 2 | tee file > ~/note")
    assert site.run()["file_warnings"] == []
    assert site.worker.blobs.calls == ["keys", "map_requests", *["put"] * 5]


def test_unchanged_session_replaces_a_record_that_was_damaged_since_its_save(site):
    start_session(site, "echo 1 > file", repository=None)
    first = site.store.sessions.get_session(site.session, None).home.snapshot
    site.resources.blobs.put(first, b"damaged")
    site.agent.will(":")
    site.run()
    second = site.store.sessions.get_session(site.session, None).home.snapshot
    assert SnapshotStore(site.resources.blobs, site.session).find(second) is not None
