"""Compare a session's branch with the server's branches."""

import os
import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace

from oah.adapters.git.clone.history import GitHistory
from oah.adapters.git.clone.shell import CloneShell
from oah.adapters.git.command import OBJECT_ID
from oah.core.model.repositories.branches import PLACEHOLDER_COMMIT, Branches, Commit, Position
from oah.errors import AgentError

_MAX_LANDING_CANDIDATES = 50


def read_branches(
    shell: CloneShell,
    history: GitHistory,
    *,
    base: str,
    remote: str | None,
    closed: str | None,
    pushed: Collection[str],
    protected: str | None,
    refs: Mapping[str, str],
    update_refs: Callable[[dict[str, str]], None],
) -> Branches:
    """Compare the clone with the server. `closed` is the last commit of a pull request that is no longer open.

    `refs` has the commit that each remote-tracking ref must have. If the clone's differ, `update_refs` first gets
    those. Usually they do not, and one sandbox is enough.
    """
    shell = shell.including("branches.sh")
    arguments = (shell.branch, base, *filter(None, (remote, closed, protected)))
    expected = os.fsencode("".join(f"{name} {refs[name]} " for name in sorted(refs)))
    listing, _, output = shell.call("read_branches_if_current", *arguments, stdin=expected).partition("\0")
    if not output:
        update_refs(dict(re.findall(r"([^ \n]+) (\w+)", listing)))
        output = shell.call("read_branches", *arguments)
    header, _, log = output.partition("\0")
    current, head, local, synced, retired, own_base, keeps, empty = (header.split("\n") + [""] * 8)[:8]
    if not (head and own_base and all(OBJECT_ID.fullmatch(each) for each in (head, local, synced, retired) if each)):
        raise AgentError("git returned an invalid object ID", code="repository_failed")
    position: Position = "session_branch" if current == f"refs/heads/{shell.branch}" else "other_branch"
    branches = Branches(
        head=head,
        base=base,
        is_on_placeholder=own_base == PLACEHOLDER_COMMIT,
        position=position if current else "detached",
        local=local or None,
        remote=remote,
        synced=synced or None,
        retired=retired or None,
        commits={each.id: each for each in _parse_log(log)},
        keeps_changes=bool(keeps),
        is_empty=bool(empty),
    )
    branches = _read_merges(shell, history, branches)
    tip = remote or branches.synced
    published = branches.unmerged(tip) & {tip, branches.synced, *pushed} | branches.unmerged(closed) & {closed}
    has_base = any(base in branches.commits[each].parents for each in branches.history(tip))
    if not (tip and published) or has_base:  # Only a newer commit of the base branch can have the published changes.
        return branches
    return replace(branches, landings=_find_landings(shell, branches, tip, published))


def _read_merges(shell: CloneShell, history: GitHistory, branches: Branches) -> Branches:
    """Add to `branches` the files that each relevant merge commit has changed by itself, beyond an automatic merge.

    That is needed only if the head was rewritten and lacks published merge commits. It covers those commits, and the
    head's new merge commits, which may be their copies.
    """
    head = branches.history(branches.head)
    published = branches.unmerged(branches.synced) | branches.unmerged(branches.remote)
    if branches.history(branches.synced) <= head or not (missing := branches.list_merges(published - head)):
        return branches
    commits = dict(branches.commits)
    for merge in (*missing, *branches.list_merges(head - published)):
        changes = history.find_own_changes(merge.id)
        for own in _parse_log(shell.call("log", "-1", changes)) if changes else ():
            commits[merge.id] = replace(merge, files=own.files)
    return replace(branches, commits=commits)


def _find_landings(shell: CloneShell, branches: Branches, tip: str, published: set[str]) -> dict[str, str]:
    """Map each published commit to the first new commit of the base branch that has all of its changes, if any."""
    log = shell.run('log --first-parent -m --reverse "$1" "^$2"', branches.base, tip)
    upstream, landings = _parse_log(log), {}
    changed_upstream = {*each.files for each in upstream}
    for commit in published:
        changes = branches.list_changes(branches.history(commit))
        if not any(changed_upstream & each.files.keys() for each in changes):
            continue
        script = 'g -c core.quotePath=true diff-tree -r --name-only "$(g merge-base "$1" "$2")" "$2"'
        paths = set(shell.run(script, branches.base, commit).splitlines())
        untouched, candidates = set(paths), []
        for each in upstream:
            untouched -= each.files.keys()
            if not untouched and paths & each.files.keys():
                candidates.append(each.id)
        if candidates:
            found = shell.call("find_landing", commit, *candidates[:_MAX_LANDING_CANDIDATES])
            if found in candidates:
                landings[commit] = found
    return landings


def _parse_log(text: str) -> list[Commit]:
    commits = []
    for entry in filter(None, text.split("\0")):
        graph, authorship, subject, raw = (entry.split("\n", 3) + [""] * 3)[:4]
        ids = OBJECT_ID.findall(graph)
        files = {path: blob for blob, path in re.findall(r"(?m)^:\d+ \d+ \w+ (\w+) \w+\t(.*)", raw)}
        if ids:
            commits.append(
                Commit(id=ids[0], parents=tuple(ids[1:]), authorship=authorship, subject=subject, files=files)
            )
    return commits
