"""Carry out the delegation tools for an agent outside OAH, such as one in a person's editor.

Such an agent has no session. Its children belong to the *actor* of its API key, the identity under which the key acts.
"""

from collections.abc import Mapping
from typing import Any

from oah.core.model.ids import WorkspaceId
from oah.core.model.messaging.message import Sender
from oah.core.model.runs.run import Run
from oah.core.model.sessions.applies import MergeStart
from oah.core.model.sessions.delegation import EVERYONE, Child, ChildState
from oah.core.policy.delegation import texts
from oah.core.policy.delegation.conversations import Conversation, strip_tag
from oah.core.policy.delegation.tools import CONVERSATION, OFFER_TO_KEY, Offer, require_name
from oah.core.specs.run import RunSpec
from oah.core.specs.session import SessionSpec
from oah.errors import Conflict, InvalidRequest
from oah.ports.store.delegation import Pending
from oah.services.delegation.tools import Tools, ToolServices
from oah.services.runs import sessions
from oah.services.runs.diffs import read_session_diff


class KeyTools(Tools):
    """The delegation tools for a client that calls with an API key from outside any session.

    Each child that it starts is an ordinary session with the workspace's defaults, except that it does not publish.
    """

    def __init__(
        self, services: ToolServices, call: str, workspace_id: WorkspaceId, actor: str, conversation: Conversation
    ) -> None:
        super().__init__(services, call, workspace_id, actor, Sender(by=actor))
        self._conversation = conversation

    @property
    def offer(self) -> Offer:
        """See `Tools`."""
        return OFFER_TO_KEY

    def run(self, tool: str, arguments: Mapping[str, str]) -> str | Pending:
        """Resolve the child names in the arguments, and run the tool. See `Tools`.

        Except in `delegate`, a name also finds another conversation's child if it is unambiguous.
        """
        given = {key: value for key, value in arguments.items() if key != CONVERSATION}
        for key in given.keys() & {"name", "to"}:
            if tool != "delegate" and given[key] != EVERYONE:
                given[key] = self._conversation.resolve(given[key], self._list_names())
        return super().run(tool, given)

    def _list_names(self) -> list[str]:
        return self._store.delegation.list_names(self._workspace_id, self._lead)

    def _is_own(self, name: str) -> bool:
        return self._conversation.owns(name)

    def _choose_name(self, name: str) -> str:
        if name not in self._list_names():
            require_name(name)
        return self._conversation.qualify(name)

    def _start(self, name: str, task: str, settings: Mapping[str, str]) -> str:
        services = self._services
        session = sessions.prepare(
            self._store,
            services.clock,
            services.ids,
            _build_spec(strip_tag(name), settings),
            workspace_id=self._workspace_id,
            agents=services.agents,
            rules=services.rules,
            by=self._lead,
        )
        if session.repository is None and session.worktree is None:
            stored = ", ".join(self._store.repositories.list_repositories(self._workspace_id)) or "none"
            raise InvalidRequest(
                "'repository' is required, because the workspace has no default", hint=f"stored: {stored}"
            )
        session.options.pop("auto_publish", None)
        child = self._store.delegation.add_child(self._lead, name, session, None)
        self._submit(child, RunSpec(input=task))
        return f"Started {name} ({session.lane.profile}) as session {child}. Use wait with its name for its result."

    def _continue(self, child: Child, task: str, earlier: Run | None, settings: Mapping[str, str]) -> str:
        session = child.session
        repository = session.repository
        own = {
            "repository": (repository.name, repository.url) if repository else (),
            "ref": (repository.ref,) if repository else (),
            "pool": (session.lane.pool,),
            "permissions": (session.options.get("permissions"),),
        }
        for name in sorted(own.keys() & settings.keys()):
            if settings[name] not in own[name]:
                raise Conflict(f"{child.name} exists with another value of '{name}'", hint="choose another name")
        self._submit(session.id, RunSpec(input=task))
        return f"{child.name} has the task, and keeps its own conversation and files. Use wait with its name."

    def _wait(self, child: Child | None) -> str | Pending:
        # A child that finishes after its state was read is found by the next call.
        store = self._store.delegation
        suffix = self._conversation.suffix
        is_busy = child.state.is_busy if child else store.has_busy_child(self._workspace_id, self._lead, suffix=suffix)
        if child is None or self._is_own(child.name):  # Another conversation's result must stay unreported.
            result = store.take_result(
                self._workspace_id, self._lead, name=child.name if child else None, suffix=suffix
            )
            if result is not None:
                return result
        if child is not None and child.run is not None and child.state is ChildState.IDLE:
            return self._describe_again(child.name, child.run)
        if is_busy:
            return Pending()
        children = self._list_children() if child is None else [child]
        asking = (
            f"{each.name} needs a person's answer, in OAH's console or with: oah run input {each.run.id} ANSWER"
            for each in children
            if each.state is ChildState.ASKING and each.run is not None and (child or self._is_own(each.name))
        )
        return "\n".join(asking) or texts.describe_no_work([each.name for each in children if each.run is not None])

    def _apply(self, child: Child, start: MergeStart) -> str:
        patch = read_session_diff(child.session, self._store.repositories, self._services.blobs, with_secrets=True)
        return texts.describe_patch(child, patch)


def _build_spec(name: str, settings: Mapping[str, str]) -> SessionSpec:
    fields: dict[str, Any] = {**settings, "title": name, "wake": "eager", "messages_from": "related"}
    ref = fields.pop("ref", None)
    spec = SessionSpec.parse(fields)
    if ref is None:
        return spec
    if spec.repository is None:
        raise InvalidRequest("'ref' needs 'repository'")
    return SessionSpec.parse({**fields, "repository": {**spec.repository.dump_given(), "ref": ref}})
