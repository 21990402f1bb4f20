"""Apply a file's entries in order, and delete the unlisted ones last."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Literal

from oah.cli.manifest.kinds import Kind, Repositories, Schedules, Webhooks, Workspace
from oah.cli.manifest.references import ReferenceCheck
from oah.cli.repositories.repository_entries import RepositoryEntries
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.policy.manifest.file import Manifest
from oah.core.policy.manifest.tables import SCHEDULE, WORKSPACE
from oah.core.policy.repositories.manifest import Entry, FieldDifference, list_changes, list_removals
from oah.errors import RequestError, Unauthorized

if TYPE_CHECKING:
    from oah.client import Client
    from oah.core import documents

type Action = Literal["created", "updated", "unchanged", "deleted", "kept", "failed"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The outcome for one entry. `kept` names the values that only --prune would remove."""

    kind: str
    name: str
    action: Action
    changes: Sequence[FieldDifference] = ()
    kept: Sequence[str] = ()
    warnings: Sequence[str] = ()
    error: str | None = None
    webhook_path: str | None = None


class Applier:
    """Applies one file to one workspace. Building it checks the file against the server, and changes nothing."""

    def __init__(self, client: Client, named: str | None, manifest: Manifest, *, prune: bool, dry_run: bool) -> None:
        workspace = _find_workspace(client, named)
        workspace_id = workspace["id"]
        ReferenceCheck(client, workspace_id, manifest, prune)()
        self._manifest = manifest
        self._prune = prune
        self._dry_run = dry_run
        self._repositories = Repositories(client, workspace_id, manifest.repositories or {}, prune=prune)
        kinds = (  # Schedules come last, so that their first runs meet the workspace's rules and its webhooks.
            (manifest.workspace, Workspace(client, workspace_id, {workspace["name"]: manifest.workspace or {}})),
            (manifest.repositories, self._repositories),
            (manifest.webhooks, Webhooks(client, workspace_id, manifest.webhooks or {})),
            (manifest.schedules, Schedules(client, workspace_id, manifest.schedules or {})),
        )
        self._kinds = [kind for table, kind in kinds if table is not None]
        self.unlisted = [(kind, name) for kind in reversed(self._kinds) for name in kind.list_unlisted()]

    def warn_of_mistakes(self) -> None:
        """Warn of the secrets and repositories that may be missing, and of credentials in plain text."""
        repositories = self._repositories
        others = [WORKSPACE.normalize(self._manifest.workspace or {})]
        others += map(SCHEDULE.normalize, (self._manifest.schedules or {}).values())
        kept = [name for kind, name in self.unlisted if kind is repositories and not self._prune]
        entries = [*repositories.wanted.values(), *others]
        RepositoryEntries(repositories.client, repositories.workspace).warn_of_mistakes(
            entries, {*repositories.wanted, *kept}
        )

    def run(self) -> Iterator[Result]:
        """Yield each entry's outcome. After a failure, nothing is deleted, because its replacement may be missing."""
        defaults = (self._manifest.workspace or {}).get("defaults") or {}
        if not self._dry_run and (name := (defaults.get("repository") or {}).get("name")):
            self._repositories.store_early(name)
        has_failed = False
        for kind in self._kinds:
            for name, wanted in kind.wanted.items():
                result = self._apply(kind, name, wanted)
                has_failed |= result.error is not None
                yield result
        for kind, name in self.unlisted:
            if self._prune and not has_failed:
                yield self._delete(kind, name)
            else:
                yield Result(kind=kind.noun, name=name, action="kept")

    def _apply(self, kind: Kind, name: str, wanted: Entry) -> Result:
        before = kind.read(name)
        after = kind.merge(before or {}, wanted, prune=self._prune)
        changes = list_changes(before or {}, after)
        kept = [each.path for each in list_removals(after, kind.merge(before or {}, wanted, prune=True))]
        action: Action = "created" if before is None else "updated" if changes else "unchanged"
        result = Result(kind=kind.noun, name=name, action=action, changes=changes, kept=kept)
        try:
            warnings = kind.store(name, before, after) if changes and not self._dry_run else []
        except RequestError as error:
            return _report_failure(result, error, list_changes(before or {}, kind.read(name) or {}))
        return replace(result, warnings=warnings, webhook_path=kind.find_path(name))

    def _delete(self, kind: Kind, name: str) -> Result:
        result = Result(kind=kind.noun, name=name, action="deleted", changes=list_changes(kind.read(name) or {}, {}))
        try:
            if not self._dry_run:
                kind.delete(name)
        except RequestError as error:
            return _report_failure(result, error, ())
        return result


def _report_failure(result: Result, error: RequestError, stored: Sequence[FieldDifference]) -> Result:
    if isinstance(error, Unauthorized):
        raise error
    return replace(result, action="failed", changes=stored, error="; ".join(filter(None, (error.message, error.hint))))


def _find_workspace(client: Client, named: str | None) -> documents.Workspace:
    """Return the named workspace, the key's own or the default one. Without one, a list would span all workspaces."""
    if named is None and len(visible := client.workspaces()) == 1:
        return visible[0]
    return client.workspace(named or DEFAULT_WORKSPACE)
