"""Name the sensitive files in a push, and hold the push back if it needs a writer's release."""

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass

from oah.core.model.repositories.branches import Branches
from oah.core.model.repositories.repository import GitRepository, HeldCommit
from oah.core.parsing.text import reveal_controls
from oah.core.policy.repositories import sensitive_files as policy
from oah.core.policy.repositories.publishing import name_files
from oah.errors import AgentError
from oah.ports.repositories import PreparedPush
from oah.services.repositories.attempt import AttemptTools, CheckoutRecord

_MASK_MARGIN_BYTES = 100_000
"""The extra bytes of a patch that are read beyond its size limit.

The patch is cut only after its secrets are hidden, because half of a secret would not be recognized.
"""


@dataclass(frozen=True, slots=True)
class SensitiveChanges:
    """Inspects the pushes of one attempt.

    `agent_files` has the patterns of all profiles. `released` is the commit that a writer has told the run to push.
    """

    agent_files: Sequence[str]
    _: KW_ONLY
    needs_release: bool
    released: str | None

    def inspect(
        self,
        branches: Branches,
        repository: GitRepository,
        *,
        push: PreparedPush,
        record: CheckoutRecord,
        tools: AttemptTools,
    ) -> list[str]:
        """Warn about the head's unpushed sensitive changes, and return those of the whole pull request.

        Raises AgentError `publish_held` if they must wait.
        """
        head = branches.head
        touched = push.list_touched()
        patterns = (*self.agent_files, *repository.sensitive_files)
        proposed = policy.select_sensitive(touched.proposed, patterns)
        if head == branches.remote:
            return proposed
        paths = policy.select_sensitive(touched.unpushed, patterns)
        if not policy.must_wait(head, paths, needs_release=self.needs_release, released=self.released):
            if paths:
                record.warn(policy.WARNING + name_files(paths))
            return proposed
        limit = policy.MAX_PATCH_CHARACTERS
        data, is_complete = push.format_patch(paths, limit + _MASK_MARGIN_BYTES)
        patch = reveal_controls(tools.hide(data.decode(errors="replace")))
        hold = HeldCommit(
            commit=head,
            files=name_files([tools.hide(each) for each in paths]),
            patch=patch[:limit],
            is_complete=is_complete and len(patch) <= limit,
        )
        record.update(hold=hold)
        hint = f"a writer can comment `/oah push {head}` on the issue or its pull request"
        raise AgentError(policy.describe_hold(hold), code="publish_held", hint=hint)
