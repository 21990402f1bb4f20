"""Reuse the result of a repository's setup in new sessions.

The result is what the setup added to a new clone and to an empty home, and its changes of git's configuration. It is
stored in the format of snapshots, and each session gets its own copy on disk. If the deployment shares content, the
packs are in a base, which outlives the entry for as long as a snapshot refers to it.

If a new commit tracks a path that the result also has, the session warns and runs the setup, whose result replaces the
entry.

A result is not saved if it adds more than `OAH_LIMITS__WORK_BYTES` to the clone or to the home.
"""

import contextlib
import hashlib
import json
import os
import platform
import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from oah.adapters.homes.layout import resolve_path, staging
from oah.adapters.homes.setup_entries import SetupEntry, list_entries
from oah.adapters.homes.snapshots import overlay
from oah.adapters.homes.snapshots.format import HOME, WORK, Snapshot, SnapshotDamaged
from oah.adapters.homes.snapshots.scan import TreeRules, TreeTooLarge
from oah.adapters.homes.snapshots.shared_bases import SharedBaseStore, list_offers, offer_base
from oah.adapters.homes.snapshots.store import PackStore, SnapshotStore
from oah.adapters.homes.snapshots.stored_index import merge_index
from oah.adapters.homes.uv_builds import adopt_build, list_builds
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.model.repositories.repository import GitRepository
from oah.core.model.sessions.session import Session, secret_names
from oah.core.policy.repositories.repository_environment import describe_setup_context
from oah.core.policy.storage import setup_cache as policy
from oah.core.policy.storage import shared_bases
from oah.core.policy.storage.uv_builds import find_outdating_change
from oah.errors import AgentError, Unavailable
from oah.files.trees import discard, move
from oah.ports.blobs import Blobs
from oah.ports.clone import CloneSetup, CloneState, ReportAdditions
from oah.ports.homes import PreparedHome
from oah.ports.repositories import Mirrors, SetupTools

_FORMAT = 1
_SHARED_FORMAT = 2
_BASE_LIFETIME = policy.MAX_AGE + timedelta(days=1)
"""The lifetime of the shared base that holds a cached setup's files.

It exceeds that of the cache entry by a day, so that a session that restores the entry late can still pin the base.
"""
_SKIPPED = {
    WORK: tuple(f".git/{name}" for name in ("objects", "lfs", "logs", "modules")),
    HOME: (".npm/_cacache", ".npm/_logs", ".cache/pip", ".cache/uv"),  # Downloads of packages that are now installed.
}
_NOT_USED = "the setup cache was not used"
_NOT_SAVED = "the setup's result was not cached"
_FAILURES = (AgentError, Unavailable, OSError, SnapshotDamaged, TreeTooLarge)


@dataclass(frozen=True, slots=True, kw_only=True)
class _State:
    """The file signatures, git state and digest of the worker's programs, read before or after a setup."""

    signatures: Mapping[str, Mapping[str, str]]
    git: CloneState
    tools: str


@dataclass(frozen=True, slots=True, kw_only=True)
class BlobSetupCaches:
    """Opens the cache of setup command results for a worker's sessions. Implements `SetupCaches`.

    `limit` is the maximum size of a result in each directory. 0 turns the cache off.
    """

    blobs: Blobs
    limit: int
    user: AgentUser
    search_path: str

    def open(
        self,
        session: Session,
        place: PreparedHome,
        repository: GitRepository,
        clone: CloneSetup,
        tools: SetupTools,
        hosts: Sequence[str] | None,
        proxy_url: str | None,
        *,
        mirrors: Mirrors,
        base: str,
        shares: bool,
    ) -> BlobSetupCache | None:
        """Return the cache if the repository names the setup's inputs."""
        if not (self.limit and repository.setup and repository.setup_inputs):
            return None
        return BlobSetupCache(
            host=self,
            session=session,
            place=place,
            repository=repository,
            clone=clone,
            tools=tools,
            hosts=hosts,
            proxy_url=proxy_url,
            mirrors=mirrors,
            base=base,
            shares=shares,
        ).with_key()


@dataclass(frozen=True, slots=True, kw_only=True)
class BlobSetupCache:
    """Saves and restores the files that a repository's setup command produces. Implements `SetupCache`."""

    host: BlobSetupCaches
    session: Session
    place: PreparedHome
    repository: GitRepository
    clone: CloneSetup
    tools: SetupTools
    hosts: Sequence[str] | None
    proxy_url: str | None
    mirrors: Mirrors
    base: str
    shares: bool
    key: str = ""
    inputs: frozenset[str] = frozenset()

    def with_key(self) -> BlobSetupCache | None:
        """Return the cache for the clone's current inputs, or None with a warning."""
        try:
            patterns = self.repository.setup_inputs
            if not (inputs := self.clone.list_tracked(patterns)):
                self._warn(_NOT_USED, f"no file matches {', '.join(patterns)} from the top of the repository")
                return None
            self._warn_of_wrong_inputs(inputs)
            return replace(self, key=self._build_key(), inputs=inputs)
        except _FAILURES as error:
            self._warn(_NOT_USED, error)
        return None

    def find(self) -> str | None:
        if self.repository.fresh_setup:
            return None
        try:
            entry = policy.choose_entry(list_entries(self.host.blobs, self.key), now=time.time())
            if entry is None or not (moved := self._list_moved_grants(entry) or self._list_moved_sources(entry)):
                return entry
            self.tools.show(f"the cached setup may predate changes of {', '.join(moved)}, so it runs again\n")
        except _FAILURES as error:
            self._warn(_NOT_USED, error)
        return None

    def restore(self, entry: str, unpacked: Mapping[str, Path] | None, report_additions: ReportAdditions) -> bool:
        try:
            self._restore(entry, unpacked, report_additions)
        except _FAILURES as error:
            self._warn(_NOT_USED, error)
            return False
        return True

    def run(self, setup: Callable[[], tuple[bool, str]]) -> tuple[bool, str]:
        before = None
        try:
            if self.repository.reads:
                self.mirrors.watch_reads()
            if "POETRY_VIRTUALENVS_PATH" not in {*self.session.env, *self.repository.variables}:
                self.clone.keep_poetry_in_project(is_used="poetry" in (self.repository.setup or ""))
            before = self._read_state()
        except _FAILURES as error:
            self._warn(_NOT_SAVED, error)
        passed, output = setup()
        if passed and before is not None:
            try:
                self._save(before)
            except _FAILURES as error:
                self._warn(_NOT_SAVED, error)
        return passed, output

    def _warn_of_wrong_inputs(self, inputs: frozenset[str]) -> None:
        patterns, directory = self.repository.setup_inputs, self.repository.directory
        for pattern in self.clone.list_unmatched(patterns) if len(patterns) > 1 else ():
            self.tools.warn(f"the setup input {pattern} matches no file, so it cannot renew the cached setup")
        if directory and (others := self.clone.list_tracked([f"{directory}/{each}" for each in patterns]) - inputs):
            self.tools.warn(
                f"a change of {min(others)} does not renew the cached setup,"
                " because setup inputs start at the top of the repository"
            )

    def _list_moved_grants(self, entry: str) -> list[str]:
        if not self.repository.reads:
            return []
        if (reads := SetupEntry.read(self.host.blobs, entry).reads) is None:
            return list(self.repository.reads)
        return [name for name, refs in reads.items() if policy.has_moved(refs, self.mirrors.read_refs(name))]

    def _list_moved_sources(self, name: str) -> list[str]:
        """Return at most one changed file that would make uv rebuild a project of the cache entry `name`.

        The list is empty unless the session's network is limited to certain hosts, which may prevent the rebuild.
        """
        if self.hosts is None or not (entry := SetupEntry.read(self.host.blobs, name)).uv_builds:
            return []
        path = find_outdating_change(entry.uv_builds, self._list_changes(entry))
        return [] if path is None else [path]

    def _list_changes(self, entry: SetupEntry) -> frozenset[str]:
        """Return the tracked paths that may differ from those on which the setup ran."""
        return self.clone.list_changed_since(entry.commit) - self.inputs

    def _warn(self, text: str, error: Exception | str) -> None:
        self.tools.warn(self.tools.hide(f"{text}: {error}"))

    @property
    def _roots(self) -> dict[str, Path]:
        return {WORK: resolve_path(self.place.cwd), HOME: resolve_path(self.place.home)}

    @property
    def _paths(self) -> list[str]:
        """The session-specific strings that a setup may write into its files.

        These are the paths of the working directory and the home, with and without symbolic links resolved, and the
        proxy's address. A restore replaces each string of the saving session with the one at the same position here.
        """
        proxy = [] if self.proxy_url is None else [self.proxy_url.rpartition("/")[2]]
        return [str(each) for each in (*self._roots.values(), self.place.cwd, self.place.home, *proxy)]

    @property
    def _search_path(self) -> str:
        path = self.session.env.get("PATH")
        return path if isinstance(path, str) else self.tools.caller_path or self.host.search_path

    def _build_key(self) -> str:
        repository = self.repository
        conditions = {
            "format": _SHARED_FORMAT if self.shares else _FORMAT,
            "setup": [repository.setup, repository.directory, self.base, *describe_setup_context(repository)],
            "inputs": self.clone.digest_files(repository.setup_inputs),
            "variables": dict(self.session.env),  # It has the names of secrets, not their values.
            "hosts": None if self.hosts is None else sorted(self.hosts),  # A setup may skip what it cannot download.
            "tools": _digest_tools(self._search_path),
            "path_lengths": [len(os.fsencode(each)) for each in self._paths],
        }
        return policy.name_key(self.session.workspace_id, repository.url, conditions)

    def _read_state(self) -> _State:
        signatures = {name: overlay.list_signatures(root, _SKIPPED[name]) for name, root in self._roots.items()}
        return _State(signatures=signatures, git=self.clone.read_state(), tools=_digest_tools(self._search_path))

    # Restoring

    def _restore(self, name: str, unpacked: Mapping[str, Path] | None, report_additions: ReportAdditions) -> None:
        entry = SetupEntry.read(self.host.blobs, name)
        if len(entry.paths) != len(self._paths):
            raise SnapshotDamaged(f"the record of {name} is not valid")
        if entry.is_partial:
            raise SnapshotDamaged("an earlier release saved a git filter, and may have left out its key")
        moves = dict(zip(entry.paths, self._paths, strict=True))
        with contextlib.ExitStack() as stack:
            scratch = {tree: stack.enter_context(staging(self._roots[tree])) / "setup" for tree in entry.snapshot.trees}
            self._unpack(entry, unpacked, scratch)
            renames = [*self._plan_renames(entry, tree, scratch[tree], moves) for tree in scratch]
            added = os.listdir(overlay.locate_root(scratch[WORK]))
            self.tools.raise_if_stopped()
            self._outdate_builds(name, entry)
            self._apply(renames, {setting: _relocate(values, moves) for setting, values in entry.config.items()})
            self._offer(entry.snapshot)
            for tree, directory in scratch.items():
                if entry.snapshot.trees[tree].has_base and (offers := list_offers(self._roots[tree])):
                    merge_index(overlay.locate_root(directory), self._roots[tree], offers[0].checkout_ns)
        for build in () if self.hosts is None else entry.uv_builds:
            adopt_build(build, self._roots)
        if not entry.replaced[WORK]:
            report_additions(added)

    def _outdate_builds(self, name: str, entry: SetupEntry) -> None:
        """Touch the source files that differ from the cache entry's commit, so that make and Cargo rebuild them.

        This is needed if the checkout is older than the entry, as a checkout that was prepared in advance can be.
        """
        offers = list_offers(self._roots[WORK])
        if offers and policy.is_newer(name, than_ns=offers[0].checkout_ns):
            self.clone.touch(self._list_changes(entry))

    def _unpack(self, entry: SetupEntry, unpacked: Mapping[str, Path] | None, scratch: Mapping[str, Path]) -> None:
        """Take the entry's trees if they were unpacked in advance, or else unpack them now."""
        if unpacked is not None:
            with contextlib.suppress(OSError):
                for tree, directory in scratch.items():
                    unpacked[tree].rename(directory)
                return
        for directory in scratch.values():
            discard(directory)
        entry.unpack(scratch, self.host.user, self.tools.raise_if_stopped)

    def _plan_renames(
        self, entry: SetupEntry, tree: str, scratch: Path, moves: Mapping[str, str]
    ) -> list[tuple[Path, Path]]:
        """Give an unpacked tree this session's paths, and return the renames that put it into place."""
        root = overlay.locate_root(scratch)
        encoded = {os.fsencode(old): os.fsencode(new) for old, new in moves.items()}
        overlay.relocate(root, entry.mentions[tree], encoded, self.host.user)
        renames: list[tuple[Path, Path]] = []
        for source, target in overlay.plan_moves(root, self._roots[tree], entry.replaced[tree]):
            if os.path.lexists(target):
                renames.append((target, scratch / f"replaced-{len(renames)}"))
            renames.append((source, target))
        return renames

    def _offer(self, snapshot: Snapshot) -> None:
        for name, tree in snapshot.trees.items():
            if tree.has_base:
                offer_base(self._roots[name], tree)

    def _apply(self, renames: Sequence[tuple[Path, Path]], config: Mapping[str, Sequence[str]]) -> None:
        """Move the files into place and change git's settings. After a failure, undo the finished steps."""
        earlier = self.clone.read_state().config if config else {}
        with contextlib.ExitStack() as undo:
            for source, target in renames:
                move(source, target)
                undo.callback(move, target, source)
            for name, values in config.items():
                undo.callback(self.clone.configure, name, earlier.get(name, []))
                self.clone.configure(name, values)
            undo.pop_all()

    # Saving

    def _save(self, before: _State) -> None:
        after = self._read_state()
        replaced, written = _compare(before, after, self.inputs)
        config = {name: after.git.config.get(name, []) for name in _list_settings(before, after)}
        rules = TreeRules(limit=self.host.limit, setting="OAH_LIMITS__WORK_BYTES", uid=self.host.user.uid)
        writers = {
            name: overlay.OverlayWriter(
                root, replace(rules, ignore=_SKIPPED[name]), after.signatures[name], written[name]
            )
            for name, root in self._roots.items()
        }
        for name, writer in writers.items():
            if secret := self._find_secret(writer.read([os.fsencode(each) for each in self._paths])):
                raise PermissionError(f"{'~/' if name == HOME else ''}{writer.current} contains the secret {secret}")
        if secret := self._find_secret(os.fsencode(f"{name} {each}") for name in config for each in config[name]):
            raise PermissionError(f".git/config contains the secret {secret}")
        mentions = {name: writer.mentions for name, writer in writers.items()}
        record: dict[str, Any] = {"paths": self._paths, "mentions": mentions, "replaced": replaced, "config": config}
        record["has_whole_filters"] = True
        record |= {"commit": after.git.head, "uv_builds": list(map(asdict, list_builds(self._roots, written)))}
        read = self.mirrors.list_read() if self.repository.reads else []
        self._upload(writers, record | {"reads": {name: self.mirrors.read_refs(name) for name in read}})

    def _find_secret(self, content: Iterator[bytes]) -> str | None:
        """Return the name of a secret or placeholder in the content. If there is none, the iterator is used up."""
        if secret_names(self.session) or self.proxy_url is not None:
            return self.tools.find_secret(content)
        for _ in content:
            self.tools.raise_if_stopped()
        return None

    def _upload(self, writers: Mapping[str, overlay.OverlayWriter], record: dict[str, Any]) -> None:
        entry = policy.name_entry(self.key, now=time.time(), nonce=secrets.token_hex(4))
        store = SnapshotStore(self.host.blobs, entry)
        packs: PackStore = store
        if self.shares:
            subject = shared_bases.name_subject(self.session.workspace_id, shared_bases.SETUP_SUBJECT)
            packs = SharedBaseStore.create(self.host.blobs, subject, _BASE_LIFETIME)
        try:
            snapshot = Snapshot({name: writer.save(packs) for name, writer in writers.items()}, "", None)
        except OSError, TreeTooLarge:
            packs.discard_all()
            raise
        store.write(policy.RECORD, json.dumps({**record, "snapshot": snapshot.encode().decode()}).encode())
        self._offer(snapshot)


def _relocate(values: Sequence[str], moves: Mapping[str, str]) -> Sequence[str]:
    for old, new in moves.items():
        values = [value.replace(old, new) for value in values]
    return values


def _compare(before: _State, after: _State, inputs: frozenset[str]) -> tuple[dict[str, list[str]], dict[str, set[str]]]:
    """Return the paths that the setup replaced and all paths that it wrote, each by tree.

    Raises PermissionError if the setup made a change that cannot be reused for another commit.
    """
    if after.git.history != before.git.history:
        raise PermissionError("it changed git's commits, branches, index or submodules")
    if after.tools != before.tools:
        raise PermissionError("it changed the programs on the worker's PATH, which are not part of the result")
    edited = after.git.edited - before.git.edited
    if removed := sorted(edited - after.signatures[WORK].keys()):
        raise PermissionError(f"it deleted {removed[0]}")
    if others := sorted(edited - inputs):
        raise PermissionError(f"it changed {others[0]}, which is not a setup input")
    home, earlier = after.signatures[HOME], before.signatures[HOME]
    replaced = {
        WORK: sorted(edited),
        HOME: [path for path in earlier if home.get(path, earlier[path]) != earlier[path]],
    }
    written = {name: after.signatures[name].keys() - before.signatures[name].keys() for name in replaced}
    if lost := policy.find_unsaved_effect(
        written[WORK], _list_rewritten(before, after, inputs), _list_settings(before, after)
    ):
        raise PermissionError(lost)
    written[WORK] = {
        path for path in written[WORK] if not path.startswith(".git/") or path.startswith(policy.SAVED_IN_GIT)
    }
    return replaced, {name: paths.union(replaced[name]) for name, paths in written.items()}


def _list_settings(before: _State, after: _State) -> list[str]:
    """Return the git settings that the setup changed."""
    old, new = before.git.config, after.git.config
    return [name for name in old.keys() | new.keys() if old.get(name) != new.get(name)]


def _list_rewritten(before: _State, after: _State, inputs: frozenset[str]) -> list[str]:
    """Return the files of the checkout that the setup wrote again, apart from its inputs."""
    old, new = before.signatures[WORK], after.signatures[WORK]
    return [path for path in old.keys() - inputs if new.get(path) != old[path]]


def _digest_tools(search_path: str) -> str:
    """Identify the operating system and the programs on the PATH. Workers with the same image get the same result."""
    facts: list[object] = [platform.machine(), platform.libc_ver()]
    for directory in search_path.split(os.pathsep):
        with contextlib.suppress(OSError):
            for name in sorted(os.listdir(directory)) if os.path.isabs(directory) else ():
                with contextlib.suppress(OSError):
                    status = os.stat(os.path.join(directory, name))
                    facts.append((directory, name, status.st_size, int(status.st_mtime)))
    return hashlib.sha256(json.dumps(facts).encode()).hexdigest()
