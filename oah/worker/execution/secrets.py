"""Resolve a session's secrets for each attempt, and keep them out of the attempt's results."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from weakref import WeakKeyDictionary

from oah.core.model.question import Question
from oah.core.parsing.secret_mask import SecretMask
from oah.errors import OahError
from oah.ports.agent import Agent, TurnResult
from oah.ports.secrets import ResolvedSecret, Secrets, require_resolved
from oah.worker.execution.provider_access import ProviderAccess
from oah.worker.state.assignments import Assignment

_RESTARTED = "a secret changed, so the agent was restarted without the state of its earlier runs"
_STOPPED = "a secret could not be read, so the agent was stopped and lost the state of its earlier runs"


@dataclass(frozen=True, slots=True)
class _Given:
    """The secrets of a running agent. `mask` also covers earlier values, which the agent may still print."""

    env: Mapping[str, str]
    rotated: Mapping[str, str]
    mask: SecretMask


class AgentSecrets:
    """Tracks which values each agent has. `reloads_env` tells whether a profile reads variables before each run."""

    def __init__(self, secrets: Secrets, reloads_env: Callable[[str], bool], providers: ProviderAccess) -> None:
        self._secrets = secrets
        self._reloads_env = reloads_env
        self._providers = providers
        self._given: WeakKeyDictionary[Agent, _Given] = WeakKeyDictionary()

    def resolve(self, assignment: Assignment, warm: Agent | None, callers: Mapping[str, str]) -> dict[str, str]:
        """Return the session's current environment and set the attempt's mask. Raises AgentError or Unavailable.

        A key that stays in the worker's proxy appears as a placeholder. `callers` has the secrets of the user whose
        `oah exec` started the session.
        """
        session, env, bound, values = assignment.started.session, {}, {}, []
        for name, value in session.env.items():
            if isinstance(value, str):
                env[name] = value
                continue
            wanted = value.get("secret", "")
            if wanted in callers:
                secret = ResolvedSecret(wanted, callers[wanted].strip())
            else:
                secret = self._require(assignment, warm, wanted)
            values.append(secret.value)
            if secret.origin is None:
                env[name] = secret.value
            else:
                bound[name] = secret
        if values:
            given = None if warm is None else self._given.get(warm)
            assignment.mask = (given or assignment).mask.including(values)
        return env | self._providers.grant(assignment, env, bound, warm=warm is not None)

    def _require(self, assignment: Assignment, warm: Agent | None, name: str) -> ResolvedSecret:
        """Return a secret, or raise if it cannot be read.

        After an error, the launcher stops the warm agent, which may still hold a deleted secret. If that agent's state
        cannot be resumed, the run gets a warning.
        """
        try:
            return require_resolved(self._secrets, name, assignment.started.session.workspace_id)
        except OahError:
            if warm is not None and not warm.resume_info.resumable:
                assignment.warnings += (_STOPPED,)
            raise

    def refresh(self, assignment: Assignment, warm: Agent, env: Mapping[str, str]) -> bool:
        """Arrange for a warm agent to get the changed values. Return False if only a restart can do that."""
        if (given := self._given.get(warm)) is None:
            return True
        changed = {name: value for name, value in env.items() if value != given.env.get(name)}
        one_line = all(value.isprintable() for value in changed.values())
        if changed and not (one_line and self._reloads_env(assignment.started.session.lane.profile)):
            if not warm.resume_info.resumable:
                assignment.warnings += (_RESTARTED,)
            return False
        assignment.rotated_secrets = {**given.rotated, **changed}
        return True

    def record(self, assignment: Assignment, agent: Agent, env: Mapping[str, str]) -> None:
        """Record the secrets given to an agent, so that its next run can detect a rotation."""
        if env:
            self._given[agent] = _Given(env, assignment.rotated_secrets, assignment.mask)


def mask_result(result: TurnResult, mask: SecretMask) -> TurnResult:
    """Mask a turn's text. Drivers also read logs and protocol messages, which the terminal's mask does not see."""
    output = mask.text(result.output)
    if output is result.output and not (result.error_message or result.question or result.warnings):
        return result
    return replace(
        result,
        output=output,
        error_message=result.error_message and mask.text(result.error_message),
        question=result.question and mask_question(result.question, mask),
        warnings=tuple(map(mask.text, result.warnings)),
    )


def mask_question(question: Question, mask: SecretMask) -> Question:
    """Mask a question's text, labels and edits."""
    choices = tuple(replace(choice, words=mask.text(choice.words)) for choice in question.choices)
    return replace(
        question, text=mask.text(question.text), choices=choices, edits=tuple(map(mask.data, question.edits))
    )
