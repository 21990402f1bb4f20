"""Start watching a repository, and report on the safety of its options.

The repository's definition is stored by an earlier request, so it stays changed even if its watch is refused.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from oah.core.model.forges.forge import ProjectInfo
from oah.core.model.ids import WorkspaceId
from oah.core.model.sessions.session import Session
from oah.core.policy.access import admission
from oah.core.policy.webhooks.proofs import is_signed
from oah.core.specs.session import SessionSpec
from oah.core.specs.watch import WatchSpec
from oah.errors import AgentError, InvalidRequest, RequestError, Unauthorized
from oah.features.watches.model import ReviewTrigger, Watch
from oah.features.watches.rules import deliveries
from oah.features.watches.rules.automatic_reviews import describe_backlog
from oah.features.watches.rules.setup import describe_withheld, list_risks, require_model, restrict_to_review
from oah.features.watches.services.access import ForgeAccess, identify
from oah.features.watches.services.preparation import list_bound_secrets
from oah.features.watches.sql.definitions import WatchRepository
from oah.features.watches.sql.threads import ThreadRepository
from oah.ports.clock import Clock, Ids
from oah.ports.forge_projects import Project
from oah.ports.store.store import Store
from oah.services.runs import sessions


class StartedWatch(NamedTuple):
    """A stored watch, and whether its repository has OAH's label."""

    watch: Watch
    has_label: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchService:
    """Manages watches. `agents` returns the allowed profiles; None allows any."""

    store: Store
    access: ForgeAccess
    clock: Clock
    ids: Ids
    rules: admission.AdmissionRules
    agents: Callable[[str], frozenset[str]] | None = None

    @property
    def _watches(self) -> WatchRepository:
        return self.store.open(WatchRepository)

    @property
    def _threads(self) -> ThreadRepository:
        return self.store.open(ThreadRepository)

    def start(self, workspace_id: WorkspaceId, name: str, spec: WatchSpec, *, by: str) -> StartedWatch:
        """Verify the token and the session's options, then watch a repository or change its watch.

        Raises `NotFound`, `InvalidRequest` or `Conflict` (`cannot_watch`), or the errors of creating a session.
        """
        repository = self.access.get_repository(workspace_id, name)
        fields = spec.session.dump_given() if spec.session else {}
        session = self._prepare_session(workspace_id, name, fields)
        if spec.reviews != "requested":
            restrict_to_review(session, self.rules, bound_secrets=list_bound_secrets(self.store, workspace_id))
        try:
            if spec.webhook_secret and self.access.secrets.get_secret(spec.webhook_secret, workspace_id) is None:
                hint = f"run `oah secret set {spec.webhook_secret}`"
                raise AgentError(f"there is no secret named {spec.webhook_secret}", code="secret_missing", hint=hint)
            project = self.access.connect(workspace_id, repository)
            info = _verify_token(project, has_users=bool(spec.users))
            has_label = _provide_label(project, create=spec.create_label)
        except AgentError as error:
            message = f"cannot watch {name}: {error.message}"
            raise InvalidRequest(message, code="cannot_watch", hint=error.hint) from None
        earlier = next((each for each in self._watches.list_watches(workspace_id) if each.name == name), None)
        watch = Watch(
            id=self.ids.new("wat"),
            workspace_id=workspace_id,
            name=name,
            project=identify(repository, info),
            session=fields,
            run=spec.run.model_dump(exclude_none=True) if spec.run else {},
            approvals=(earlier is None or earlier.approvals) if spec.approvals is None else spec.approvals,
            users=tuple(spec.users),
            webhook_secret=spec.webhook_secret,
            mentions_since=((earlier and earlier.mentions_since) or info.now) if spec.mentions else None,
            reviews=_choose_trigger(spec, earlier, info),
            since=info.now,
            cursor=info.now,
        )
        return StartedWatch(self._watches.put_watch(watch, by=by), has_label)

    def list_warnings(self, watch: Watch) -> list[str]:
        """Return what is unsafe or wrong about the sessions that a watch would create now."""
        try:
            session = self._prepare_session(watch.workspace_id, watch.name, watch.session)
        except RequestError as error:
            return [f"no session can start: {error.message}"]
        bound = list_bound_secrets(self.store, watch.workspace_id)
        limits_hosts = self.store.access.get_workspace(watch.workspace_id).allowed_hosts is not None
        risks = list_risks(session, self.rules, bound_secrets=bound, limits_hosts=limits_hosts)
        return risks if watch.reviews is None else [*risks, *self._list_review_warnings(watch, session, bound)]

    def _list_review_warnings(self, watch: Watch, session: Session, bound_secrets: set[str]) -> list[str]:
        try:
            warnings = describe_withheld(session, restrict_to_review(session, self.rules, bound_secrets=bound_secrets))
        except InvalidRequest as error:
            warnings = [f"{error.message}; {error.hint}"]
        return [*warnings, *describe_backlog(self._threads.list_active_threads(watch), self.clock.now())]

    def receive_webhook(self, watch_id: str, headers: Mapping[str, str], body: bytes) -> None:
        """Verify a forge's webhook, and make the poller read the issue or pull request that it names sooner.

        Raises `Unauthorized`.

        An organisation's webhook also names other repositories. It wakes their watches if they are in the same
        workspace, or if their own secret has signed it too.
        """
        watch = self._watches.find_watch(watch_id)
        if watch is None or not is_signed(self._read_webhook_secret(watch) or "", headers, body):
            raise Unauthorized("the webhook has no valid signature for a watched repository")
        delivery = deliveries.parse_delivery(body)
        target = self._watches.find_by_project(f"{watch.forge}#{delivery.project}") if delivery.project else watch
        if target is None:
            return
        is_related = target.workspace_id == watch.workspace_id
        if not (is_related or is_signed(self._read_webhook_secret(target) or "", headers, body)):
            return
        threads = [] if delivery.item else self._threads.list_active_threads(target)
        if named := deliveries.list_named_items(delivery, threads):
            self._watches.name_items(target.id, named)
        if deliveries.needs_survey(delivery, threads):
            self._watches.wake(target.id)

    def _read_webhook_secret(self, watch: Watch) -> str | None:
        if watch.webhook_secret is None:
            return None
        try:
            return self.access.secrets.get_secret(watch.webhook_secret, watch.workspace_id)
        except AgentError:  # The caller is unknown, so it must not learn about the secret.
            return None

    def _prepare_session(self, workspace_id: WorkspaceId, name: str, fields: Mapping[str, Any]) -> Session:
        spec = SessionSpec.parse_stored({**fields, "repository": {"name": name}}, "session")
        session = sessions.prepare(
            self.store, self.clock, self.ids, spec, workspace_id=workspace_id, agents=self.agents, rules=self.rules
        )
        require_model(session.lane.profile, self.rules)
        return session


def _choose_trigger(spec: WatchSpec, earlier: Watch | None, info: ProjectInfo) -> ReviewTrigger | None:
    """Return the event that starts automatic reviews and the time since which it applies, or None if they are off.

    The earlier watch's time is kept unless the event changes.
    """
    if spec.reviews == "requested":
        return None
    known = earlier and earlier.reviews
    return known if known and known.event == spec.reviews else ReviewTrigger(spec.reviews, info.now)


def _verify_token(project: Project, *, has_users: bool) -> ProjectInfo:
    info = project.describe()
    if not info.may_write:
        raise AgentError("the token's account has no write access to the repository")
    if not (info.sees_permissions or has_users):
        hint = "make its account an administrator of the repository, or list the people with --watch-user"
        raise AgentError("the token cannot see who has write access", hint=hint)
    project.list_changes(info.now)
    project.verify()
    return info


def _provide_label(project: Project, *, create: bool) -> bool:
    """Return whether the repository has OAH's label, after creating it if that is wanted."""
    if project.has_label():
        return True
    if create:
        project.create_label()
    return create
