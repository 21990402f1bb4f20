"""A child sees what its lead sees, and its git commands are not edits."""

import pytest

from oah.core.policy.delegation.texts import describe_git_activity, list_gaps
from tests.support.harnesses.file_exchange import Pair, list_changed, read_files
from tests.support.samples.repository_shapes import SHAPES

pytestmark = pytest.mark.expensive

FIX = "echo fix >> lib/l"


def create_pair(tmp_path, shape="plain"):
    return Pair(tmp_path, SHAPES[shape].create(tmp_path))


@pytest.fixture
def pair(tmp_path):
    """A lead with an uncommitted edit and an untracked file."""
    created = create_pair(tmp_path)
    created.lead.shell("echo draft >> app/a; echo notes > notes")
    return created


@pytest.mark.parametrize(
    ("command", "restored", "warning"),
    [
        pytest.param("git stash -qu", "app/a notes", "its stashes: stash@{0} (WIP on main", marks=pytest.mark.journey),
        ("git reset -q --hard", "app/a", "that removal is withheld: app/a"),
        ("git stash -q; git checkout -q HEAD~", "app/a lib/old", "HEAD no longer descends"),
        ("git switch -qc side; git add -A; git commit -qm .; git switch -q main", "app/a notes", "branches: side"),
        ("git rm -q --cached lib/old", "", "index, which apply does not change: lib/old"),
        ("git stash -qu; git stash pop -q", "", ""),
        ("git add -A; git commit -qm all", "", ""),
    ],
)
def test_git_command_takes_no_work_from_the_lead(pair, command, restored, warning):
    before = read_files(pair.lead.cwd)
    pair.task(f"{command}; {FIX}")
    assert (pair.activity.restored, pair.activity.removed) == (restored.split(), [])
    warnings = "\n".join(describe_git_activity(pair.activity))
    assert (warning in warnings, bool(warnings)) == (True, bool(warning))
    assert pair.apply()["merged"] == sorted(list_changed(before, read_files(pair.lead.cwd))) == ["lib/l"]


@pytest.mark.parametrize(("line", "conflicts"), [("1", []), ("$", ["app/a"])])
def test_edit_of_a_stashed_file_is_merged_with_the_leads_work(pair, line, conflicts):
    pair.task(f"git stash -q; sed -i '{line}c fix' app/a")
    assert pair.apply()["conflicts"] == conflicts
    assert {"fix", "draft"} <= set(pair.lead.read("app/a").split())


@pytest.mark.parametrize("command", ["rm notes", "git clean -qf", "git stash -qu; git stash pop -q; rm notes"])
def test_deletion_arrives_and_is_named(pair, command):
    pair.task(command)
    assert (pair.activity.removed, pair.apply()["deleted"]) == (["notes"], ["notes"])


def test_rewrite_or_rename_of_the_leads_work_is_an_edit(pair):
    pair.task("git stash -qu; git stash pop -q; sed -i s/draft/final/ app/a; mv notes moved")
    assert (describe_git_activity(pair.activity), pair.apply()["merged"]) == ([], ["app/a", "moved", "notes"])


def test_each_task_has_the_leads_current_refs(pair):
    refs = "git for-each-ref refs/heads refs/tags | grep -v own"
    pair.lead.shell("git branch gone; git switch -qc topic")
    pair.task("git branch own")
    pair.lead.shell("git branch -qf main HEAD~; git branch -qD gone; git tag -am one v1")
    pair.task("git rev-parse -q own")
    assert (pair.kid.shell(refs), pair.activity.branches) == (pair.lead.shell(refs), [])


@pytest.mark.release
def test_sparse_child_follows_the_leads_files_and_patterns(tmp_path):
    pair = create_pair(tmp_path, "sparse-partial")
    pair.lead.shell("mkdir extra; echo 1 > extra/own")
    delivery = pair.task("git add -A --sparse; git commit -qm work; git gc -q")
    assert "partial clone" in list_gaps("kid", pair.files, delivery, missing=[], environments=[])[0]
    upstream = "cd ../origin/work; echo 2 | tee app/up lib/up >> lib/l; git add -A; git commit -qm up"
    for step in (":", f"({upstream}); git pull -q", "git sparse-checkout set lib", "git sparse-checkout disable"):
        pair.lead.shell(f"{step} 2>/dev/null")
        pair.task()
        assert (read_files(pair.kid.cwd), pair.change.files) == (read_files(pair.lead.cwd), 0), step


def test_both_agents_hear_of_encrypted_files_whose_content_stays_out_of_the_blobs(tmp_path):
    pair = create_pair(tmp_path, "encrypting-filter")
    pair.lead.shell("echo password >> m.conf")
    [gap] = list_gaps("kid", pair.offer(), pair.work(), missing=[], environments=[])
    assert gap.endswith("withheld: m.conf, n.conf")
    assert pair.kid.shell("git cat-file --batch-all-objects --batch | grep -ac password || :") == "0\n"
