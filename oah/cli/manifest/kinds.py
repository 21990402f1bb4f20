"""Read and store each kind of entry in the file of `oah apply`. Methods raise the client's errors."""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar, override

from oah.cli.repositories.repository_entries import RepositoryEntries
from oah.core.model.repositories.repository import GitRepository
from oah.core.model.stored import pick
from oah.core.policy.manifest.tables import BUDGETS, SCHEDULE, WEBHOOK, WORKSPACE, Layout
from oah.core.policy.repositories.manifest import WATCH, Entry, normalize, overlay
from oah.core.specs.manifest import WebhookTable, WorkspaceTable
from oah.core.specs.schedule import ScheduleSpec
from oah.core.specs.workspace import BudgetBody
from oah.errors import NotFound, RequestError

if TYPE_CHECKING:
    from oah.client import Client


class Kind(ABC):
    """One kind of entry in one workspace. `wanted` has the file's entries by name."""

    noun: ClassVar[str]
    layout: ClassVar[Layout]

    def __init__(self, client: Client, workspace: str, wanted: Mapping[str, Entry]) -> None:
        self.client = client
        self.workspace = workspace
        self.wanted = wanted

    @abstractmethod
    def list_unlisted(self) -> list[str]:
        """Return the names of the stored entries that the file lacks."""

    @abstractmethod
    def read(self, name: str) -> Entry | None:
        """Return an entry as it is stored now, or None if it is not stored."""

    @abstractmethod
    def store(self, name: str, before: Entry | None, after: Entry) -> list[str]:
        """Send the fields that differ, and return the server's warnings."""

    def delete(self, name: str) -> None:
        """Delete an entry that `list_unlisted` has named."""
        raise NotImplementedError

    def merge(self, before: Entry, wanted: Entry, *, prune: bool) -> Entry:
        """Return the entry to store."""
        return self.layout.prune(before, wanted) if prune else self.layout.overlay(before, wanted)

    def find_path(self, name: str) -> str | None:
        """Return the path at which an entry receives webhooks, if it does."""
        return None


class Repositories(Kind):
    """Repositories with their watches. All are read at once, because a file can have hundreds."""

    noun = "repository"

    def __init__(self, client: Client, workspace: str, wanted: Mapping[str, Entry], *, prune: bool) -> None:
        super().__init__(client, workspace, wanted)
        self._entries = RepositoryEntries(client, workspace)
        self._prune = prune
        self._stored: dict[str, Entry] | None = None

    def _read_all(self) -> dict[str, Entry]:
        if self._stored is None:
            self._stored = self._entries.read_all()
        return self._stored

    @override
    def list_unlisted(self) -> list[str]:
        return sorted({each["name"] for each in self.client.repositories(workspace=self.workspace)} - {*self.wanted})

    @override
    def read(self, name: str) -> Entry | None:
        return self._read_all().get(name)

    @override
    def merge(self, before: Entry, wanted: Entry, *, prune: bool) -> Entry:
        return normalize(wanted if prune else overlay(before, wanted))

    @override
    def store(self, name: str, before: Entry | None, after: Entry) -> list[str]:
        if (former := self._find_former_name(after)) is not None:
            self.client.unwatch_repository(former, workspace=self.workspace)
        try:
            return self._entries.store(name, before or {}, after)
        except RequestError:
            stored, self._stored = self._read_all(), None  # The server may have refused only the watch.
            if former is not None:
                watched = stored[former]
                self._entries.store(former, _without_watch(watched), watched)
            raise

    def _find_former_name(self, entry: Entry) -> str | None:
        """Return the repository that is to be pruned and has this entry's watch. A project can have only one watch."""
        if not (self._prune and WATCH in entry):
            return None
        watched = {name: each for name, each in self._read_all().items() if WATCH in each and name not in self.wanted}
        return next((name for name, each in watched.items() if _locate(each) == _locate(entry)), None)

    def store_early(self, name: str) -> None:
        """Store a new repository without its watch, for defaults that name it. Its own entry reports a refusal."""
        if name in self.wanted and self.read(name) is None:
            with suppress(RequestError):
                self._entries.store(name, {}, _without_watch(normalize(self.wanted[name])))

    @override
    def delete(self, name: str) -> None:
        self.client.delete_repository(name, workspace=self.workspace)


def _without_watch(entry: Entry) -> Entry:
    return {name: value for name, value in entry.items() if name != WATCH}


def _locate(entry: Entry) -> tuple[str, str]:
    address = GitRepository(url=entry["url"], web_url=entry.get("web_url")).web_address
    return address.origin, address.path.lower()


class Workspace(Kind):
    """A workspace's own fields and budgets. Its only entry has the workspace's name, and is never pruned."""

    noun = "workspace"
    layout = WORKSPACE

    @override
    def list_unlisted(self) -> list[str]:
        return []

    @override
    def read(self, name: str) -> Entry:
        fields = pick(self.client.workspace(self.workspace), WorkspaceTable.model_fields)
        usage: Mapping[str, Any] = self.client.usage(self.workspace)
        budgets = {part: pick(usage.get(part) or {}, BudgetBody.model_fields) for part in BUDGETS}
        worktree = {key: value for key, value in (fields["worktree"] or {}).items() if value is not None}
        return WORKSPACE.normalize({**fields, **budgets, "worktree": worktree or None})

    @override
    def merge(self, before: Entry, wanted: Entry, *, prune: bool) -> Entry:
        return WORKSPACE.overlay(before, wanted)

    @override
    def store(self, name: str, before: Entry | None, after: Entry) -> list[str]:
        updates = WORKSPACE.list_updates(before or {}, after)
        if fields := {key: value for key, value in updates.items() if key not in BUDGETS}:
            self.client.update_workspace(self.workspace, **fields)
        for part, budget in pick(updates, BUDGETS).items():
            if budget is None:
                self.client.remove_budget(self.workspace, per_person=part == "person_budget")
            elif part == "person_budget":
                self.client.set_budget(self.workspace, per_person=True, **budget)
            else:
                self.client.set_budget(self.workspace, **{"stop_active_runs": False, **budget})
        return []


class Webhooks(Kind):
    """Outgoing webhooks. An entry stands for the oldest webhook with its URL, and any other is named by its ID."""

    noun = "webhook"
    layout = WEBHOOK

    def _read_all(self) -> dict[str, Mapping[str, Any]]:
        names = {entry["url"]: name for name, entry in self.wanted.items()}
        stored = reversed(self.client.webhooks(workspace=self.workspace))
        return {names.pop(each["url"], each["id"]): each for each in stored}

    @override
    def list_unlisted(self) -> list[str]:
        return sorted(self._read_all().keys() - self.wanted.keys())

    @override
    def read(self, name: str) -> Entry | None:
        if (stored := self._read_all().get(name)) is None:
            return None
        return WEBHOOK.normalize({**pick(stored, WebhookTable.model_fields), "secret": stored["secret_name"]})

    @override
    def store(self, name: str, before: Entry | None, after: Entry) -> list[str]:
        updates = WEBHOOK.list_updates(before or {}, after)
        if "secret" in updates:
            updates["secret_name"] = updates.pop("secret")
        if before is not None:
            self.client.update_webhook(self._read_all()[name]["id"], **updates)
            return []
        is_active = updates.pop("active", True)
        timeout = updates.pop("timeout_seconds", None)
        created = self.client.create_webhook(workspace=self.workspace, timeout=timeout, **updates)
        if not is_active:
            self.client.update_webhook(created["id"], active=False)
        return []

    @override
    def delete(self, name: str) -> None:
        self.client.delete_webhook(name)


class Schedules(Kind):
    """Schedules, by name."""

    noun = "schedule"
    layout = SCHEDULE

    @override
    def list_unlisted(self) -> list[str]:
        return sorted({each["name"] for each in self.client.schedules(workspace=self.workspace)} - {*self.wanted})

    def _fetch(self, name: str) -> Mapping[str, Any] | None:
        with suppress(NotFound):
            return self.client.schedule(name, workspace=self.workspace)
        return None

    @override
    def read(self, name: str) -> Entry | None:
        stored = self._fetch(name)
        return None if stored is None else SCHEDULE.normalize(pick(stored, ScheduleSpec.model_fields))

    @override
    def store(self, name: str, before: Entry | None, after: Entry) -> list[str]:
        updates = SCHEDULE.list_updates(before or {}, after)
        if "session_id" not in after and (before is None or {"session", "session_id"} & updates.keys()):
            updates["session"] = after.get("session", {})  # An empty one has the workspace's defaults.
        if before is None:
            self.client.create_schedule(name, workspace=self.workspace, **updates)
        else:
            self.client.update_schedule(name, workspace=self.workspace, **updates)
        return []

    @override
    def delete(self, name: str) -> None:
        self.client.delete_schedule(name, workspace=self.workspace)

    @override
    def find_path(self, name: str) -> str | None:
        stored = self._fetch(name) if self.wanted[name].get("webhook") else None
        return None if stored is None else stored["webhook_path"]
