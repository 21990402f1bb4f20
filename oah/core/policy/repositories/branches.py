"""Decide how a session's clone follows the git server, and what a push may replace.

The caller reads `Branches`, applies the action that `decide` returns, and repeats that until it gets `Proceed`.

The *head* is the commit that the clone has checked out. A *published* commit is one that has reached the session's
branch on the server. A *protected* commit contains other people's work, whose changes a push must keep.

A rebase may omit a person's merge commit only if git would have made the same merge automatically. A merge with edits
or resolved conflicts is kept like any other commit. When work is moved after a merge, such edits become an ordinary
commit.
"""

from dataclasses import dataclass, replace

from oah.core.model.repositories.branches import Branches, Commit
from oah.core.model.repositories.repository import Checkout
from oah.core.policy.repositories.publishing import pushed_commits, was_pushed_by


@dataclass(frozen=True, slots=True)
class Proceed:
    """Leave the clone as it is, and continue with the turn or the push.

    Attributes:
        dropped: Published commits whose changes a push would remove.
        altered: Protected commits that a push would replace with copies that have different content.
    """

    dropped: tuple[Commit, ...] = ()
    altered: tuple[Commit, ...] = ()


@dataclass(frozen=True, slots=True)
class RefuseDetached:
    """Push nothing, because a detached head lacks some of the session's work."""


@dataclass(frozen=True, slots=True)
class Record:
    """Record that the clone already has the work of the server's `commit`."""

    commit: str


@dataclass(frozen=True, slots=True)
class Merge:
    """Merge the server's `commit`. `restored` lists the published commits that the head had lost and now regains."""

    commit: str
    restored: tuple[Commit, ...] = ()


@dataclass(frozen=True, slots=True)
class Pick:
    """Cherry-pick `picks`, the new commits up to the server's `commit`.

    The agent has rewritten the earlier commits, so a merge would bring their old versions back.
    """

    commit: str
    picks: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Replay:
    """Move the work since `since` onto the server's `commit`, which a person has force-pushed."""

    commit: str
    since: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Restart:
    """Restart the branch from the base branch, because the published commit `merged` was merged.

    Work that is not in the history of any commit in `without` is moved onto the base branch.

    Attributes:
        since: The newest of the head's commits to leave out.
        via: The commit that brought `merged` into the base branch. The work is moved onto it first. That removes
            rewritten copies of merged commits, even if the base branch has reverted their changes since.
    """

    merged: str
    without: tuple[str, ...]
    since: str | None = None
    via: str | None = None


Action = Proceed | RefuseDetached | Record | Merge | Pick | Replay | Restart


def decide(branches: Branches, checkout: Checkout, run_id: str, *, pushing: bool) -> Action:
    """Choose the next action before a turn or a push."""
    head, remote = branches.history(branches.head), branches.remote
    lacks_published = not branches.unmerged(branches.synced) <= head
    if branches.position == "detached" and (lacks_published or not branches.unmerged(branches.local) <= head):
        return RefuseDetached() if pushing else Proceed()
    if branches.position == "other_branch" and lacks_published and not pushing:
        return Proceed()  # The agent may only be reading that branch.
    merged = _find_merged(branches, checkout)
    if remote is not None and remote not in (branches.synced, merged):
        action = _follow_remote(branches, remote, checkout, run_id)
    elif merged is not None and (merged != branches.retired or head & branches.history(merged)):
        action = _restart(branches, merged, checkout)
    elif remote is not None and lacks_published and remote != find_rejected(branches, checkout):
        action = _accept_rewrite(branches, remote, checkout) or _merge(branches, remote)
    else:
        action = Proceed()
    return Proceed() if isinstance(action, Merge) and action.restored and not pushing else action


def protect(branches: Branches, checkout: Checkout, commit: str) -> Checkout:
    """Return the checkout with the server's `commit` marked as protected, if it may contain other people's work.

    That is the case if no run pushed it, or if it replaces the commits that were protected so far.
    """
    rewritten = branches.unmerged(checkout.protected_commit) - branches.history(commit)
    return (
        replace(checkout, protected_commit=commit) if rewritten or commit not in pushed_commits(checkout) else checkout
    )


def find_rejected(branches: Branches, checkout: Checkout) -> str | None:
    """Return the last commit of a pull request that was closed, or of a branch that was deleted, without a merge."""
    state = branches.pull_request
    if state is not None and state.status == "closed":
        commit = state.head or branches.synced
    else:
        commit = branches.synced if branches.remote is None and checkout.published_commit else None
    return commit if branches.unmerged(commit) else None


def list_repeated(branches: Branches, commit: str) -> list[Commit]:
    """Return the commits in the history of `commit` that the head also has, either unchanged or as rebased copies."""
    earlier = branches.unmerged(commit)
    missing = _match_copies(branches, earlier).dropped
    return [each for each in branches.list_changes(earlier) if each not in missing]


def list_new_roots(branches: Branches, checkout: Checkout) -> list[str]:
    """Return the oldest of the commits that a push adds. A branch that shares any added commit has one of these.

    The history of the commit that the session started from is left out, because its user has chosen that.
    """
    added = branches.unmerged(branches.head)
    added = added.difference(*map(branches.history, (branches.remote, branches.synced, checkout.base_commit)))
    return sorted(each for each in added if added.isdisjoint(branches.commits[each].parents))


def _find_merged(branches: Branches, checkout: Checkout) -> str | None:
    """Return the newest published commit that was merged."""
    tip, state = branches.remote or branches.synced, branches.pull_request
    if tip is not None and (tip == branches.retired or tip in branches.landings or not branches.history(tip)):
        return tip
    if state is not None and state.status == "merged" and state.head is not None:
        return state.head
    if tip is None and checkout.published_commit:
        return branches.base  # The clone was lost and the branch is gone, so no earlier work is left to build on.
    earlier = branches.unmerged(tip) & branches.landings.keys() if state is None or state.status != "open" else set()
    return next((each for each in branches.commits if each in earlier), branches.retired)


def _restart(branches: Branches, merged: str, checkout: Checkout) -> Restart:
    without = [merged, *filter(None, [branches.retired])]
    synced, head = branches.synced, branches.history(branches.head)
    # Also leave out `synced`, the branch as the clone last saw it. Its commits were either merged or removed by a
    # person. The exception is work that was pushed after `merged`, which must be kept.
    is_later = merged in pushed_commits(checkout) or branches.history(merged) <= branches.history(synced)
    if synced is not None and (branches.remote == merged or not is_later):
        without.append(synced)
    excluded = set().union(*map(branches.history, without))
    return Restart(
        merged=merged,
        without=tuple(without),
        since=next((each for each in branches.commits if each in head and each in excluded), None),
        via=None if branches.history(synced) <= head else branches.landings.get(merged),
    )


def _follow_remote(branches: Branches, remote: str, checkout: Checkout, run_id: str) -> Action:
    """Choose how to update the clone after the session's branch on the server has moved."""
    head, theirs, known = branches.history(branches.head), branches.unmerged(remote), branches.unmerged(branches.synced)
    if was_pushed_by(checkout, remote, run_id) and not theirs <= head:
        repeated = branches.unmerged(checkout.protected_commit) <= head and known <= head
        # An earlier attempt of this run pushed `remote` and was then lost with its files. This attempt has done the
        # same work again, so its push replaces that one.
        if repeated:
            return Proceed()
    if branches.synced is not None and (removed := known - theirs):
        taken_in = theirs <= head and (theirs - known or not removed & head)
        return Record(remote) if taken_in else Replay(remote, branches.synced)
    missing = _match_copies(branches, theirs - known).dropped
    if theirs <= head or (not missing and not known <= head):
        return Record(remote)
    is_rewritten = not branches.history(branches.synced) <= head
    can_pick = not any(len(each.parents) > 1 for each in missing)
    if not (is_rewritten and can_pick and _accept_rewrite(branches, branches.synced, checkout)):
        return _merge(branches, remote)
    return Pick(remote, tuple(each.id for each in missing))


def _accept_rewrite(branches: Branches, published: str | None, checkout: Checkout) -> Proceed | None:
    """Return the effect of replacing the published commits with the head, or None if they must be kept.

    Any commit may be amended, squashed or rebased. A commit may be removed only if it is the session's own, the
    session's branch is checked out, and some change remains.
    """
    if branches.keeps_changes or not branches.unmerged(published):
        return Proceed()
    protected = branches.unmerged(checkout.protected_commit)
    effect = _match_copies(branches, branches.unmerged(published))
    may_remove = branches.position == "session_branch" and not branches.is_empty
    if any(each.id in protected or not may_remove for each in effect.dropped):
        return None
    return replace(effect, altered=tuple(each for each in effect.altered if each.id in protected))


def _match_copies(branches: Branches, published: set[str]) -> Proceed:
    """Search the head's commits for a copy of each published commit that the head lacks.

    A commit without a copy is `dropped`, and one whose copy has different content is `altered`.
    """
    head = branches.history(branches.head)
    candidates = branches.list_changes(head - published - branches.history(branches.synced))
    dropped, altered = [], []
    for commit in branches.list_changes(published - head):
        copies = [
            each
            for each in candidates
            if each.authorship == commit.authorship and commit.files.keys() <= each.files.keys()
        ]
        if not copies:
            dropped.append(commit)
            continue
        copy = next((each for each in copies if each.subject == commit.subject), copies[0])
        candidates.remove(copy)
        if not commit.files.items() <= copy.files.items():
            altered.append(commit)
    return Proceed(tuple(dropped), tuple(altered))


def _merge(branches: Branches, remote: str) -> Merge:
    lost = branches.unmerged(branches.synced) - branches.history(branches.head)
    return Merge(remote, tuple(branches.list_changes(lost)))
