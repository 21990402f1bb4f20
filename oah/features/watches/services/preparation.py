"""Build the sessions that a watch starts."""

from dataclasses import dataclass, replace

from oah.core.model.forges.forge import Item
from oah.core.model.forges.labels import ISSUE_LABEL, REPOSITORY_LABEL, REVIEW_LABEL
from oah.core.model.ids import WorkspaceId
from oah.core.model.repositories.repository import DEFAULT_BRANCH
from oah.core.model.sessions.session import Session
from oah.core.parsing.forge_text import one_line
from oah.core.policy.access import admission
from oah.core.policy.sessions.project_config import add_watch_default
from oah.core.specs.session import SessionSpec
from oah.features.watches.model import Watch
from oah.features.watches.rules.setup import require_model, restrict_to_review
from oah.features.watches.rules.view import Submit
from oah.ports.clock import Clock, Ids
from oah.ports.store.store import Store
from oah.services.runs import sessions


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionPreparer:
    """Combines a watch's options with an issue or a pull request."""

    store: Store
    clock: Clock
    ids: Ids
    rules: admission.AdmissionRules

    def prepare(self, watch: Watch, item: Item, action: Submit, *, by: str) -> Session:
        """Return the unsaved session for a run. Raises `RequestError`."""
        labels = {**watch.session.get("labels", {}), REPOSITORY_LABEL: watch.name}
        repository: dict[str, object] = {"name": watch.name, "pull_request": action.continues}
        if action.is_review:  # A failed check would tell the agent to fix it.
            repository |= {"ref": item.head, "base": item.base, "branch": DEFAULT_BRANCH, "check": ""}
            labels[REVIEW_LABEL] = "automatic" if action.is_automatic_review else "requested"
        elif (issue := item.ref.number if item.ref.is_issue else action.thread.linked) is not None:
            labels[ISSUE_LABEL] = str(issue)
        if action.base is not None:
            repository |= {"ref": action.base, "base": action.base}
        title = one_line(item.title, self.rules.title_bytes // 4) or str(item.ref)
        spec = SessionSpec.parse_stored({**watch.session, "repository": repository, "labels": labels, "title": title})
        session = sessions.prepare(
            self.store,
            self.clock,
            self.ids,
            spec,
            workspace_id=watch.workspace_id,
            agents=None,
            rules=self.rules,
            by=by,
        )
        require_model(session.lane.profile, self.rules)
        options = add_watch_default(session.options, self.rules.agent_options.get(session.lane.profile, ())).copy()
        if action.is_review:  # The workspace's defaults can set it.
            options.pop("auto_publish", None)
        session = replace(session, options=options)
        if action.is_automatic_review:
            return restrict_to_review(
                session, self.rules, bound_secrets=list_bound_secrets(self.store, watch.workspace_id)
            )
        return session


def list_bound_secrets(store: Store, workspace_id: WorkspaceId) -> set[str]:
    """Return the names of the secrets that only the worker's proxy sees."""
    return {each.name for each in store.secrets.list_secrets(workspace_id) if each.origin}
