"""Decide whether an idle session holds work."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from oah.core.model.dispatch.lane import Lane
from oah.core.model.forges.labels import REPOSITORY_LABEL
from oah.core.model.repositories.repository import Publication
from oah.core.model.runs.report import DiffSummary, RunReport
from oah.core.model.sessions.session import Session, SessionState
from oah.core.model.storage.artifact import snapshot_name
from oah.core.model.storage.home import EMPTY_SNAPSHOT, HomeMode, SessionHome, Worktree
from oah.core.policy.maintenance import idle_sessions as policy
from oah.core.policy.maintenance.idle_sessions import clone_has_hidden_work

NOW = datetime(2026, 1, 1, tzinfo=UTC)
PUSHED = Publication(branch="oah/s1", commit="a" * 40)
SHOP = {"repository": {"url": "https://git.example.com/shop.git"}}
OLD, NEW, OWN = ("1" * 40, "2" * 40, "3" * 40)
CLONE = {
    ".git/HEAD": "ref: refs/heads/oah/s1\n",
    ".git/refs/heads/oah/s1": f"{OWN}\n",
    ".git/packed-refs": f"# pack-refs with: peeled\n{OLD} refs/heads/main\n{NEW} refs/remotes/origin/main\n",
    ".git/logs/refs/heads/main": f"{'0' * 40} {OLD} A <a@b> 1 +0000\tclone: from /cache\n",
}


def find_work(options, **home):
    home = SessionHome(mode=HomeMode.LOCAL, host="h", place="p", cwd="/w", **home)
    session = Session("s1", "default", Lane("default", "shell"), SessionState.OPEN, NOW, home=home, options=options)
    activity = policy.Activity(NOW).after_run(NOW, RunReport(session_diff=DiffSummary(files=0)))
    return policy.find_work(
        policy.IdleSession(session=session, activity=activity, is_busy=False, is_held=False, is_automated=False)
    )


@pytest.mark.parametrize(
    ("diff", "publication", "is_secured"),
    [
        (DiffSummary(files=0), None, True),
        (DiffSummary(files=1), None, False),
        (DiffSummary(files=1), PUSHED, True),
        (DiffSummary(error="the patch is too large"), None, False),
        (DiffSummary(error="the patch is too large"), PUSHED, True),
        (DiffSummary(files=1, warning="a file is not readable"), PUSHED, False),
    ],
)
def test_change_is_secured_if_it_is_empty_or_wholly_published(diff, publication, is_secured):
    activity = policy.Activity(NOW).after_run(NOW, RunReport(session_diff=diff, publication=publication))
    assert (activity.secured_change is not None) is is_secured


def test_first_files_that_could_not_be_saved_are_work():
    assert find_work({}, snapshot=EMPTY_SNAPSHOT) is None
    assert find_work({}, snapshot=EMPTY_SNAPSHOT, unsaved=True) == "has_files"


def test_checkpoint_is_newer_than_the_last_diff():
    settled, checkpoint = (f"homes/s1/{snapshot_name(1, 1, b'', checkpoint=each)}" for each in (False, True))
    assert find_work(SHOP, snapshot=settled) is None
    assert find_work(SHOP, snapshot=checkpoint) == "unpublished_work"


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({}, False),
        ({".git/refs/heads/copy": NEW}, False),
        ({".git/refs/heads/copy": OWN}, False),
        ({".git/refs/heads/main": "4" * 40}, True),
        ({".git/refs/stash": "4" * 40}, True),
        ({".git/HEAD": "ref: refs/heads/main\n"}, True),
        ({".git/HEAD": NEW}, True),
        ({".git/HEAD": NEW, ".git/refs/oah/synced": OWN}, False),
        ({".git/HEAD": "ref: refs/heads/.invalid\n"}, True),
    ],
)
def test_commits_outside_the_checked_out_branch_are_found(files, expected):
    assert policy.has_other_commits(CLONE | files) is expected


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({".git/index": b"DIRC..TREE\0\0\0\n\x003 1\n"}, False),
        ({".git/index": b"DIRC..TREE\0\0\0\n\x00-1 1\nsrc\x002 0\n"}, True),
        ({".git/index": b"DIRC.."}, True),
        ({".git/worktrees/wt/HEAD": b"ref: refs/heads/main"}, True),
    ],
)
def test_staged_changes_and_linked_worktrees_are_work(files, expected):
    refs = {".git/HEAD": b"ref: refs/heads/main", ".git/refs/heads/main": b"1"}
    assert clone_has_hidden_work(refs | files) is expected


@pytest.mark.parametrize(
    ("report", "secured"),
    [
        (None, "old"),
        (RunReport(), None),
        (RunReport(session_diff=DiffSummary(files=0)), "empty"),
        (RunReport(session_diff=DiffSummary(files=1, digest="old")), "old"),
        (RunReport(session_diff=DiffSummary(files=1, digest="old", warning="a file is not readable")), None),
        (RunReport(session_diff=DiffSummary(files=1, digest="new")), None),
        (RunReport(session_diff=DiffSummary(files=1, digest="new"), publication=PUSHED), "new"),
        (RunReport(publication=PUSHED), PUSHED.commit),
    ],
)
def test_secured_change_lasts_until_a_run_changes_it(report, secured):
    later = NOW + timedelta(hours=1)
    assert policy.Activity(NOW, "old").after_run(later, report) == policy.Activity(later, secured)


def build_idle(**fields):
    session = Session("s1", "default", Lane("default", "shell"), SessionState.OPEN, NOW, **fields)
    return policy.IdleSession(
        session=session, activity=policy.Activity(NOW), is_busy=False, is_held=False, is_automated=False
    )


@pytest.mark.parametrize(
    ("idle", "reason"),
    [
        (build_idle(), None),
        (replace(build_idle(), is_busy=True, is_held=True), "busy"),
        (replace(build_idle(), is_held=True, is_automated=True), "paused"),
        (replace(build_idle(), is_automated=True), "automated"),
        (build_idle(labels={REPOSITORY_LABEL: "shop"}), "automated"),
    ],
)
def test_session_that_expects_more_runs_stays_open(idle, reason):
    assert policy.find_use(idle) == reason


HOME = SessionHome(mode=HomeMode.LOCAL, host="h", place="p", cwd="/w", snapshot="homes/s1/1")


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({}, None),
        ({"home": HOME}, "has_files"),
        ({"home": HOME, "cwd": "/project"}, None),
        ({"home": HOME, "worktree": Worktree(repo="/project")}, "unapplied_work"),
        ({"home": HOME, "options": SHOP}, "unpublished_work"),
    ],
)
def test_kind_of_work_depends_on_the_sessions_directory(fields, reason):
    assert policy.find_work(build_idle(**fields)) == reason


@pytest.mark.parametrize(
    ("files", "expected"),
    [({}, False), ({"admin/index": b"DIRC.."}, True), ({"nested/wt/HEAD": b""}, True), ({"admin/HEAD": b""}, False)],
)
def test_worktree_with_staged_changes_or_a_nested_worktree_has_work(files, expected):
    assert policy.worktree_has_hidden_work(files) is expected


def test_clone_without_a_head_or_with_an_undecodable_one_counts_as_work():
    assert clone_has_hidden_work({})
    assert clone_has_hidden_work({".git/HEAD": b"ref: refs/heads/\xff"})


def test_only_the_last_entry_of_a_branchs_log_counts():
    log = f"{'0' * 40} {NEW} A <a@b> 1 +0000\tcommit: gone\n{CLONE['.git/logs/refs/heads/main']}"
    assert not policy.has_other_commits(CLONE | {".git/logs/refs/heads/main": log})
