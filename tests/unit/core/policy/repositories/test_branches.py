"""How a clone follows the git server, and what a push may replace.

A history is written as chains of commits, oldest first: in `a b, a p`, both `b` and `p` have the parent `a`. The commit
`a'` is a rebased copy of `a`, and `a*` is a copy with other content. People write `p` and `q`, and `m` is a merge.
"""

from dataclasses import replace

import pytest

from oah.core.model.repositories.branches import Branches, Commit, PullRequestState
from oah.core.model.repositories.repository import Checkout
from oah.core.policy.repositories.branches import (
    Merge,
    Pick,
    Proceed,
    Record,
    RefuseDetached,
    Replay,
    Restart,
    decide,
    find_rejected,
    list_new_roots,
    list_repeated,
    protect,
)

NEW = Checkout(base_commit="base")
PUBLISHED = replace(NEW, published_commit="a")
OPEN = PullRequestState(status="open")


def commit(name, *parents):
    files = {} if name == "m" else {name[0]: "changed" if "*" in name else "original"}
    return Commit(id=name, parents=parents or ("base",), authorship=name[0], subject=name[0], files=files)


def clone(history, head, synced=None, **fields):
    """Return the facts about a clone. Unless `remote` is given, the server's branch has not moved."""
    parents = {}
    for chain in map(str.split, history.split(",")):
        for number, name in enumerate(chain):
            parents[name] = [*parents.pop(name, ()), chain[number - 1]] if number else parents.get(name, [])
    commits = {name: commit(name, *parents[name]) for name in reversed(parents)}
    return Branches(head=head, base="base", commits=commits, **{"synced": synced, "remote": synced, **fields})


def protecting(name):
    return replace(NEW, protected_commit=name)


def merged(head):
    return PullRequestState(status="merged", head=head)


def closed(head):
    return PullRequestState(status="closed", head=head)


def before_turn(branches, checkout=NEW):
    return decide(branches, checkout, "run", pushing=False)


def before_push(branches, checkout=NEW):
    return decide(branches, checkout, "run", pushing=True)


A, B, P = commit("a"), commit("b", "a"), commit("p", "a")


@pytest.mark.parametrize(
    "branches",
    [
        clone("", "base"),
        clone("a", "a"),
        clone("a", "a", "a"),
        clone("a b", "b", "a"),
        clone("a b", "b", "a", remote=None),
        clone("a", "a", "a", position="detached", local="a"),
        clone("a b", "b", "a", position="detached", local="a"),
        clone("a b", "b", "a", position="other_branch", local="a"),
    ],
)
def test_clone_with_all_published_work_is_left_alone(branches):
    assert before_turn(branches) == before_push(branches) == Proceed()


@pytest.mark.parametrize(
    "branches",
    [
        clone("a", "base", "a", position="detached"),
        clone("a b", "a", "a", position="detached", local="b"),
        clone("a, p", "base", "a", position="detached", remote="p"),
    ],
)
def test_detached_head_that_lacks_work_may_take_a_turn_but_is_not_pushed(branches):
    assert (before_turn(branches), before_push(branches)) == (Proceed(), RefuseDetached())


def test_other_branch_without_the_published_work_follows_the_server_only_for_a_push():
    branches = clone("a, p, x", "x", "a", position="other_branch", remote="p")
    assert (before_turn(branches), before_push(branches)) == (Proceed(), Replay("p", "a"))


@pytest.mark.parametrize(
    ("branches", "action"),
    [
        pytest.param(clone("a p", "a", "a", remote="p"), Merge("p"), id="new commit"),
        pytest.param(clone("a p, a b", "b", "a", remote="p"), Merge("p"), id="new commits on both sides"),
        pytest.param(clone("p, a", "a", remote="p"), Merge("p"), id="branch that a person has created"),
        pytest.param(clone("a p", "a", "a", remote="p", position="other_branch"), Merge("p"), id="other branch"),
        pytest.param(clone("a p", "a", "a", remote="p", position="detached", local="a"), Merge("p"), id="detached"),
        pytest.param(clone("a p, a p'", "p'", "a", remote="p"), Merge("p"), id="agent has picked it"),
        pytest.param(clone("a p m, a q m", "a", "a", remote="m"), Merge("m"), id="merge commit"),
        pytest.param(clone("a m", "a", "a", remote="m"), Merge("m"), id="commit without changes"),
        pytest.param(clone("a p", "p", "a", remote="p"), Record("p"), id="agent has pulled it"),
        pytest.param(clone("a p m, a b m", "m", "a", remote="p"), Record("p"), id="agent has merged it"),
        pytest.param(clone("a p, a' p'", "p'", "a", remote="p"), Record("p"), id="agent has rebased it"),
        pytest.param(clone("a p q, a*", "a*", "a", remote="q"), Pick("q", ("p", "q")), id="agent has amended"),
        pytest.param(clone("a p q, a' p'", "p'", "a", remote="q"), Pick("q", ("q",)), id="agent has rebased a part"),
        pytest.param(clone("a b p, a", "a", "b", remote="p"), Pick("p", ("p",)), id="agent has dropped a commit"),
    ],
)
def test_commits_that_a_person_has_added_are_taken_in(branches, action):
    assert before_turn(branches) == before_push(branches) == action


def test_merge_commit_with_changes_of_its_own_cannot_be_picked():
    branches = clone("a p r, q r, a*", "a*", "a", remote="r")
    assert (before_turn(branches), before_push(branches)) == (Proceed(), Merge("r", restored=(A,)))


def test_protected_commit_that_the_agent_dropped_returns_with_the_new_commits():
    assert before_push(clone("a p q", "a", "p", remote="q"), protecting("p")) == Merge("q", restored=(P,))


@pytest.mark.parametrize(
    ("branches", "action"),
    [
        pytest.param(clone("a b, a*", "b", "a", remote="a*"), Replay("a*", "a"), id="amended"),
        pytest.param(clone("a b c", "c", "b", remote="a"), Replay("a", "b"), id="last commit removed"),
        pytest.param(clone("a, a*, x", "x", "a", remote="a*"), Replay("a*", "a"), id="both sides rewritten"),
        pytest.param(clone("a, a*", "a*", "a", remote="a*"), Record("a*"), id="agent has reset to it"),
        pytest.param(clone("a m, a* m", "m", "a", remote="a*"), Record("a*"), id="agent has merged it"),
        pytest.param(clone("a b, a c", "c", "b", remote="a"), Record("a"), id="agent has removed it too"),
    ],
)
def test_persons_force_push_is_not_undone(branches, action):
    assert before_turn(branches) == before_push(branches) == action


@pytest.mark.parametrize(
    ("branches", "fields", "action"),
    [
        pytest.param(clone("a, x", "x", remote="a"), {}, Proceed(), id="first push"),
        pytest.param(clone("p a, p x", "x", "p", remote="a"), {"protected_commit": "p"}, Proceed(), id="later push"),
        pytest.param(clone("p a", "p", "p", remote="a"), {"protected_commit": "p"}, Proceed(), id="nothing redone"),
        pytest.param(clone("a, x", "x", remote="a"), {"pushes": ["a other"]}, Merge("a"), id="another run's"),
        pytest.param(clone("a", "a", remote="a"), {}, Record("a"), id="files survived"),
        pytest.param(clone("p a, x", "x", remote="a"), {"protected_commit": "p"}, Merge("a"), id="lacks protected"),
        pytest.param(clone("b a, b'", "b'", "b", remote="a"), {}, Pick("a", ("a",)), id="lacks published"),
    ],
)
def test_attempt_replaces_only_the_push_of_a_lost_attempt_of_its_run(branches, fields, action):
    assert before_push(branches, replace(NEW, **{"pushes": ["a run"], **fields})) == action


@pytest.mark.parametrize(
    ("branches", "checkout", "action"),
    [
        pytest.param(clone("a b, a' b'", "b'", "b"), NEW, Proceed(), id="rebased"),
        pytest.param(clone("a b, a b*", "b*", "b"), NEW, Proceed(), id="own commit amended"),
        pytest.param(clone("a p, x", "x", "p", keeps_changes=True), protecting("p"), Proceed(), id="squashed"),
        pytest.param(clone("a p, a' p'", "p'", "p"), protecting("p"), Proceed(), id="protected commit rebased"),
        pytest.param(clone("a p, a p*", "p*", "p"), protecting("p"), Proceed(altered=(P,)), id="protected amended"),
        pytest.param(clone("a b", "a", "b"), NEW, Proceed(dropped=(B,)), id="own commit removed"),
        pytest.param(clone("a b, b'", "b'", "b"), NEW, Proceed(dropped=(A,)), id="earlier commit removed"),
        pytest.param(clone("a b", "a", "b"), protecting("a"), Proceed(dropped=(B,)), id="removed after protected"),
        pytest.param(clone("a, a'", "a'", "a", position="detached"), NEW, RefuseDetached(), id="detached"),
        pytest.param(clone("a, a'", "a'", "a", position="other_branch"), NEW, Proceed(), id="on another branch"),
    ],
)
def test_agent_may_rewrite_published_commits(branches, checkout, action):
    assert before_push(branches, checkout) == action


@pytest.mark.parametrize(
    ("branches", "checkout", "restored"),
    [
        pytest.param(clone("a p", "a", "p"), protecting("p"), (P,), id="a person's commit"),
        pytest.param(clone("a b", "base", "b", is_empty=True), NEW, (A, B), id="the whole change"),
        pytest.param(clone("a, x", "x", "a", position="other_branch"), NEW, (A,), id="from another branch"),
    ],
)
def test_work_that_may_not_be_removed_is_restored_before_a_push(branches, checkout, restored):
    assert before_push(branches, checkout) == Merge(branches.remote, restored)
    assert before_turn(branches, checkout) == Proceed()


@pytest.mark.parametrize(
    ("changes", "is_copy"),
    [
        ({"subject": "Reworded"}, True),
        ({"files": {"a": "original", "more": "new"}}, True),
        ({"authorship": "somebody else"}, False),
        ({"files": {"other": "original"}}, False),
    ],
)
def test_copy_has_the_same_author_and_at_least_the_same_files(changes, is_copy):
    branches = clone("a, a'", "a'", "a")
    branches = replace(branches, commits=branches.commits | {"a'": replace(commit("a'"), **changes)})
    assert before_push(branches, protecting("a")) == (Proceed() if is_copy else Merge("a", (A,)))


def test_commits_of_one_author_and_second_are_matched_by_subject_and_only_once():
    def same_second(branches):
        changes = {"authorship": "same"}
        found = {name: replace(each, files={"file": name[0]}, **changes) for name, each in branches.commits.items()}
        return replace(branches, commits=found)

    assert before_push(same_second(clone("a b, b' a'", "a'", "b")), protecting("b")) == Proceed()
    assert [each.id for each in before_push(same_second(clone("a b, a'", "a'", "b"))).dropped] == ["b"]
    assert [each.id for each in before_push(same_second(clone("a b", "a", "b"))).dropped] == ["b"]
    assert before_push(same_second(clone("a p, a b", "b", "a", remote="p"))) == Merge("p")
    assert before_push(same_second(clone("a b p", "a", "b", remote="p"))) == Pick("p", ("p",))


@pytest.mark.parametrize(
    ("branches", "rejected"),
    [
        (clone("a b", "a", "a", pull_request=closed("b")), "b"),
        (clone("a", "a", "a", pull_request=closed(None)), "a"),
        (clone("a", "a", "a", remote=None), "a"),
        (clone("a", "a", "a"), None),
        (clone("a", "a", "a", pull_request=OPEN), None),
        (clone("a", "a", "a", pull_request=closed("a"), retired="a"), None),
        (clone("", "base", "a", remote=None), None),
    ],
)
def test_closed_pull_request_or_deleted_branch_rejects_unmerged_work(branches, rejected):
    assert find_rejected(branches, PUBLISHED) == rejected


def test_branch_that_the_session_never_pushed_is_not_rejected_by_its_deletion():
    assert find_rejected(clone("a", "a", "a", remote=None), NEW) is None


def test_rejected_work_is_not_restored():
    assert before_push(clone("a p, x", "x", "p", pull_request=closed("p")), protecting("p")) == Proceed()
    assert before_push(clone("a p, x", "x", "p", remote=None), protecting("p")) == Proceed()


def restart(commit_id, *others, **fields):
    return Restart(merged=commit_id, without=(commit_id, *others), **fields)


@pytest.mark.parametrize(
    ("branches", "action"),
    [
        pytest.param(clone("b", "b", "a"), restart("a", "a"), id="merge commit"),
        pytest.param(clone("a b", "b", "a", landings={"a": "s"}), restart("a", "a", since="a"), id="squash"),
        pytest.param(clone("a", "a", "a", landings={"a": "s"}), restart("a", "a", since="a"), id="no new work"),
        pytest.param(
            clone("a b", "b", "a", landings={"a": "s"}, pull_request=OPEN),
            restart("a", "a", since="a"),
            id="forge is late",
        ),
        pytest.param(clone("a b", "b", "a", pull_request=merged("a")), restart("a", "a", since="a"), id="forge knows"),
        pytest.param(
            clone("a b", "b", "a", remote=None, landings={"a": "s"}), restart("a", since="a"), id="branch deleted"
        ),
        pytest.param(
            clone("a p, a b", "b", "a", remote="p", landings={"p": "s"}),
            restart("p", "a", since="a"),
            id="with a person's commit",
        ),
        pytest.param(
            clone("a b, a*", "b", "a", remote=None, pull_request=merged("a*")),
            restart("a*", "a", since="a"),
            id="person has amended it",
        ),
        pytest.param(
            clone("a, a' b", "b", "a", landings={"a": "s"}), restart("a", "a", via="s"), id="agent has rebased it"
        ),
        pytest.param(
            clone("a b c", "c", "b", pull_request=merged("a")), restart("a", since="a"), id="pushed after the merge"
        ),
        pytest.param(
            clone("a b c", "c", "c", landings={"a": "s", "b": "t"}), restart("b", since="b"), id="without a forge"
        ),
        pytest.param(
            clone("a b", "b", "b", landings={"a": "s"}, pull_request=closed("b")),
            restart("a", since="a"),
            id="closed after a merge by hand",
        ),
        pytest.param(
            clone("a, b c", "c", "b", retired="a", landings={"b": "s"}),
            restart("b", "a", "b", since="b"),
            id="second merge",
        ),
        pytest.param(
            clone("a b", "b", "a", retired="a"), restart("a", "a", "a", since="a"), id="agent has gone back to it"
        ),
        pytest.param(clone("a b", "b", retired="a"), restart("a", "a", since="a"), id="gone back, branch deleted"),
    ],
)
def test_merged_work_is_left_behind(branches, action):
    assert before_turn(branches) == before_push(branches) == action


def test_rewrite_that_was_pushed_after_the_merge_is_kept():
    branches = clone("a, a* b", "b", "b", pull_request=merged("a"))
    assert before_push(branches, replace(NEW, pushes=["a run", "b run"])) == restart("a")


def test_lost_clone_of_a_deleted_branch_restarts_from_the_base():
    assert before_turn(clone("", "base"), PUBLISHED) == restart("base")
    assert before_turn(clone("a", "a", "a"), PUBLISHED) == Proceed()


@pytest.mark.parametrize(
    ("branches", "action"),
    [
        pytest.param(clone("a, b", "b", "a", retired="a"), Proceed(), id="restarted"),
        pytest.param(clone("a, b", "b", remote="a", retired="a", pull_request=merged("x")), Proceed(), id="old head"),
        pytest.param(clone("a, b", "b", "b", retired="a", pull_request=merged("a")), Proceed(), id="pushed again"),
        pytest.param(clone("a b", "b", "b", landings={"a": "s"}, pull_request=OPEN), Proceed(), id="part picked"),
        pytest.param(clone("a, b", "b", "b", landings={"a": "s"}), Proceed(), id="other commit landed"),
        pytest.param(clone("a", "a", "a", pull_request=closed("a")), Proceed(), id="closed"),
        pytest.param(clone("a p", "a", "a", remote="p", pull_request=merged("a")), Merge("p"), id="added later"),
        pytest.param(clone("a p, b", "b", "a", remote="p", retired="a"), Pick("p", ("p",)), id="added after restart"),
    ],
)
def test_branch_does_not_restart_while_it_has_unmerged_or_only_new_work(branches, action):
    assert before_push(branches) == action


@pytest.mark.parametrize(
    ("server", "pushes", "protected"),
    [("b", ["b run"], "p"), ("b", [], "b"), ("p'", ["p' run"], "p'")],
)
def test_commit_is_protected_if_no_run_pushed_it_or_it_replaces_a_protected_one(server, pushes, protected):
    checkout = replace(protecting("p"), pushes=pushes)
    assert protect(clone("p b, p'", "b"), checkout, server) == replace(checkout, protected_commit=protected)


@pytest.mark.parametrize(("head", "repeated"), [("b", ["a", "b"]), ("c", ["a"]), ("b'", ["b"]), ("base", [])])
def test_repeated_commits_include_rebased_copies(head, repeated):
    assert [each.id for each in list_repeated(clone("a b, a c, b'", head), "b")] == repeated


@pytest.mark.parametrize(
    ("branches", "start", "roots"),
    [
        (clone("a b", "b"), "base", ["a"]),
        (clone("a b c", "c", "a", remote=None), "base", ["b"]),
        (clone("a b c", "c", remote="a"), "base", ["b"]),
        (clone("p a", "a"), "p", ["a"]),
        (clone("b m, a m", "m"), "base", ["a", "b"]),
        (clone("a", "a", "a"), "base", []),
    ],
)
def test_new_roots_are_the_oldest_commits_that_a_push_adds(branches, start, roots):
    assert list_new_roots(branches, Checkout(base_commit=start)) == roots
