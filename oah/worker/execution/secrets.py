"""Resolve a session's secrets for each attempt, and keep them out of the attempt's results."""

from collections.abc import Mapping
from dataclasses import field, replace

from oah.core.model.record import record
from oah.core.model.runs.question import Question
from oah.core.model.sessions.session import Session, secret_names
from oah.core.options import AUTOMATIC_REVIEW
from oah.core.parsing.secret_mask import SecretMask
from oah.core.policy.providers.dummy_keys import is_placeholder_key
from oah.errors import AgentError
from oah.ports.agent import TurnResult
from oah.ports.secrets import ResolvedSecret, Secrets, require_resolved


@record
class Variables:
    """The values of a session's variables. A secret in `bound` may be sent only to its origin, and is not in `env`."""

    env: Mapping[str, str] = field(repr=False)
    bound: Mapping[str, ResolvedSecret]
    mask: SecretMask


def resolve_variables(session: Session, secrets: Secrets, callers: Mapping[str, str], known: SecretMask) -> Variables:
    """Read the current values of a session's secrets. Raises AgentError or Unavailable.

    `callers` has the secrets of the user whose `oah exec` started the session. `known` masks earlier values.
    """
    env = {}
    bound = {}
    values = []
    for name, value in session.env.items():
        if isinstance(value, str):
            env[name] = value
            continue
        wanted = value.get("secret", "")
        if wanted in callers:
            secret = ResolvedSecret(wanted, callers[wanted].strip())
        else:
            secret = require_resolved(secrets, wanted, session.workspace_id)
        if not (wanted in callers and is_placeholder_key(name, secret.value)):
            values.append(secret.value)
        if secret.origin is None and AUTOMATIC_REVIEW in session.options:
            message = f"the secret {wanted} is no longer bound to an origin, so an automatic review cannot have it"
            raise AgentError(message, code="cannot_watch")
        if secret.origin is None:
            env[name] = secret.value
        else:
            bound[name] = secret
    return Variables(env, bound, known.including(values) if values else known)


def read_former_secrets(
    session: Session, secrets: Secrets, *, masked: frozenset[str]
) -> tuple[list[str], frozenset[str]]:
    """Read the secrets that only other runs have had. Raises AgentError or Unavailable.

    Those named in `masked`, whose mask is still in use, are left out.

    Returns:
        The values, and the names that have no value at present.
    """
    names = sorted(session.former_secrets - secret_names(session) - masked)
    found = {name: secrets.resolve_secret(name, session.workspace_id) for name in names}
    values = [secret.value for secret in found.values() if secret is not None]
    return values, frozenset(name for name, secret in found.items() if secret is None)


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
