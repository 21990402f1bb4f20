"""In every kind of repository, an apply is exact, or is refused with its reason before anything changes."""

import os
from dataclasses import replace
from types import SimpleNamespace

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.git.diffs import GitChanges
from oah.adapters.git.trees import list_names, show_path
from oah.cli.repositories.local_checkout import open_checkout
from oah.errors import Conflict
from tests.support.harnesses.file_exchange import Pair, Side, list_changed, read_files
from tests.support.harnesses.worktree_session import WorktreeSession
from tests.support.samples.breakers import session_value
from tests.support.samples.repository_shapes import AGENT, MERGED, SHAPES, USER

pytestmark = pytest.mark.expensive

GIT_STATE = "git for-each-ref; git ls-files -sv | od -c"


def mark_shapes(*names):
    """Return the shapes as parameters. Only the system suite installs git-lfs."""
    return [pytest.param(name, marks=[pytest.mark.system] if name == "lfs" else []) for name in names]


def check_refusal(shape, user, apply):
    before = read_files(user.cwd)
    with pytest.raises(Conflict, match=f"(?s)no file was changed.*{shape.refusal}"):
        apply()
    assert read_files(user.cwd) == before


def check_files(shape, user, before):
    expected = {"app/a": MERGED, "app/new": b"new\n", **shape.files}
    assert {name: path.read_bytes() if (path := user.cwd / name).exists() else None for name in expected} == expected
    assert read_files(user.cwd)["app/a"][0] == before["app/a"][0]


@pytest.mark.parametrize("name", mark_shapes(*SHAPES))
def test_user_applies_a_worktree(tmp_path, name):
    shape = SHAPES[name]
    session = WorktreeSession(tmp_path, shape.create(tmp_path))
    user = session.user
    session.work(f"{AGENT}; {shape.agent}")
    assert session.read_edits() is None
    user.shell(f"{shape.user}; {USER}")
    if shape.refusal:
        check_refusal(shape, user, session.apply)
        return
    before, state = read_files(user.cwd), user.shell(GIT_STATE)
    outcome = session.apply()
    check_files(shape, user, before)
    after = read_files(user.cwd)
    assert list_names(outcome.files) == list_changed(before, after)
    assert [*map(tuple, (outcome.conflicts, outcome.withheld, outcome.filtered))] == [
        shape.conflicts,
        shape.withheld,
        shape.filtered,
    ]
    assert user.shell(GIT_STATE) == state or shape.withheld  # Git notices files outside its sparse patterns.
    assert (session.apply().files, read_files(user.cwd)) == ([], after)
    assert {*shape.withheld} <= {*session.list_unapplied()} <= {*shape.withheld, *shape.conflicts}
    with open_checkout(user.cwd) as checkout:
        checkout.undo(None)
    assert read_files(user.cwd) == before


@pytest.mark.parametrize("name", mark_shapes("plain", "lfs", "crlf", "encrypting-filter", "folder-to-link", "sha256"))
def test_run_in_the_users_own_directory_is_undone(tmp_path, name):
    shape = SHAPES[name]
    user = Side(tmp_path, "user", shape.create(tmp_path))
    user.shell(f"{shape.user}; {USER}")
    before, blobs = read_files(user.cwd), DirectoryBlobs(tmp_path / "blobs")
    changes = GitChanges(blobs=blobs, work=tmp_path / "work", private=(), limit=1 << 20, search_path=os.environ["PATH"])
    run = SimpleNamespace(id="run_1", session_id="ses_1", attempt=1)
    baseline = changes.begin(session_value("ses_1", cwd=str(user.cwd)), run, user.place, continues=False)
    user.shell(f"{AGENT}; {shape.agent}")
    with open_checkout(user.cwd) as checkout:
        checkout.revert(run.id, blobs.get(baseline.diff().blob))
    after = read_files(user.cwd)
    assert {path: after[path][1] for path in after} == {path: before[path][1] for path in before}


@pytest.mark.parametrize("name", mark_shapes(*SHAPES))
def test_child_edits_is_applied_and_takes_a_second_task(tmp_path, name):
    shape = replace(SHAPES[name], **SHAPES[name].for_child)
    pair = Pair(tmp_path, shape.create(tmp_path))
    lead = pair.lead
    pair.task(f"{AGENT}; {shape.agent}")
    lead.shell(f"{shape.user}; {USER}")
    if shape.refusal:
        check_refusal(shape, lead, pair.apply)
        return
    before = read_files(lead.cwd)
    merge = pair.apply()
    check_files(shape, lead, before)
    assert (tuple(merge["conflicts"]), tuple(merge["withheld"])) == (shape.conflicts, shape.withheld)
    changed = set(map(show_path, list_changed(before, read_files(lead.cwd))))
    assert set(merge["merged"]) == changed.difference(shape.conflicts)
    pair.task("echo second >> app/new")
    assert (pair.apply()["merged"], lead.read("app/new")) == (["app/new"], "new\nsecond\n")
