"""Check what the file of `oah apply` refers to, before anything is changed."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any

from oah.cli.manifest.kinds import Schedules, Workspace
from oah.core.policy.manifest.file import Manifest, locating
from oah.core.policy.manifest.tables import SCHEDULE, WORKSPACE
from oah.core.policy.repositories.manifest import Entry, list_secrets
from oah.core.specs.schedule import ON_WEBHOOK
from oah.errors import InvalidRequest
lazy from oah.bootstrap.sessions.auto_answer import compile_workspace_rules

if TYPE_CHECKING:
    from oah.client import Client


@dataclass(frozen=True)
class ReferenceCheck:
    """Raises InvalidRequest, with the line, for an unknown agent, repository or secret, or an invalid time or rule."""

    client: Client
    workspace: str
    manifest: Manifest
    prune: bool

    def __call__(self) -> None:
        """Check each entry as it would be stored."""
        manifest = self.manifest
        if manifest.workspace is not None:
            with locating(manifest.file, "workspace", "answers"):
                compile_workspace_rules(manifest.workspace.get("answers") or ())
            if manifest.workspace.get("defaults"):
                self._check_session(self._defaults, "workspace", "defaults")
        for name, entry in (manifest.webhooks or {}).items():
            self._check_proof(entry["secret"], "webhooks", name, "secret")
        schedules = Schedules(self.client, self.workspace, manifest.schedules or {})
        for name, entry in schedules.wanted.items():
            before = schedules.read(name)
            self._check_schedule(name, before, schedules.merge(before or {}, entry, prune=self.prune))

    @cached_property
    def _defaults(self) -> Entry:
        """The workspace's session defaults after the file has been applied."""
        stored = Workspace(self.client, self.workspace, {}).read(self.workspace)
        return dict(WORKSPACE.overlay(stored, self.manifest.workspace or {}).get("defaults", {}))

    @cached_property
    def _agents(self) -> dict[str, list[str]]:
        return {each["name"]: each["options"] for each in self.client.agents()}

    @cached_property
    def _origins(self) -> dict[str, str | None]:
        return {each["name"]: each["origin"] for each in self.client.secrets(workspace=self.workspace)}

    @cached_property
    def _repositories(self) -> set[str]:
        listed = self.manifest.repositories
        if listed is not None and self.prune:
            return set(listed)
        return {*(listed or ()), *(each["name"] for each in self.client.repositories(workspace=self.workspace))}

    @cached_property
    def _session_secrets(self) -> set[str]:
        schedules = (SCHEDULE.normalize(each) for each in (self.manifest.schedules or {}).values())
        return {*list_secrets(each) for each in (self._defaults, *(each.get("session", {}) for each in schedules))}

    def _check_schedule(self, name: str, before: Entry | None, after: Entry) -> None:
        file, path = self.manifest.file, ("schedules", name)
        session = after.get("session", {})
        self._check_session({**session, "repository": None} if "change" in after else session, *path, "session")
        agent = session.get("agent") or self._defaults.get("agent")
        with locating(file, *path):
            if before is not None and (before["cron"] == ON_WEBHOOK) != (after["cron"] == ON_WEBHOOK):
                raise InvalidRequest("a schedule cannot change between a time and a webhook", hint="give it a new name")
            if agent is None and "session_id" not in after and "change" not in after:
                raise InvalidRequest("the workspace has no default agent", hint="set session.agent")
            if "webhook" in after and "attachments" not in self._agents.get(agent or "", ()):
                raise InvalidRequest(f"the agent '{agent}' cannot take a webhook's body", hint="choose a coding agent")
        if "webhook" in after:
            self._check_proof(after["webhook"]["secret"], *path, "webhook", "secret")
        elif before is None or any(before.get(key) != after.get(key) for key in ("cron", "timezone")):
            with locating(file, *path, "cron"):
                self.client.preview_schedule(after["cron"], timezone=after.get("timezone"), count=1)

    def _check_session(self, session: Mapping[str, Any], *path: str) -> None:
        with locating(self.manifest.file, *path, "agent"):
            if (agent := session.get("agent")) is not None and agent not in self._agents:
                raise InvalidRequest(f"unknown agent '{agent[:80]}'", hint="`oah agent list` shows the known ones")
        with locating(self.manifest.file, *path, "repository"):
            if (name := (session.get("repository") or {}).get("name")) is not None and name not in self._repositories:
                raise InvalidRequest(f"unknown repository '{name}'", hint=f"add [repositories.{name}] to the file")

    def _check_proof(self, name: str, *path: str) -> None:
        with locating(self.manifest.file, *path):
            if name not in self._origins:
                raise InvalidRequest(f"no secret named {name} is stored", hint=f"run `oah secret set {name}`")
            if self._origins[name] is not None or name in self._session_secrets:
                raise InvalidRequest(f"the secret {name} is meant for sessions", hint="store another one for webhooks")
