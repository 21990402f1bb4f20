"""Find the circuits that a session depends on.

A *circuit* is a model provider or a git server, used with one credential, a copied repository, or a worker. A session's
*traits* are its ID and, for a provider, digests of its environment variables. See `oah.core.model.dispatch.breaker`.
"""

import hashlib
import json
import re
from collections.abc import Iterable, Sequence
from dataclasses import replace

from oah.core.model.dispatch.breaker import Breaker, Circuit, CircuitKind
from oah.core.model.ids import WorkerId
from oah.core.model.providers.provider_error import ProviderError
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.repositories.repository import GitRepository
from oah.core.model.runs.error_owners import get_fault
from oah.core.model.sessions.session import Session
from oah.core.policy.providers.resolution import resolve_provider
from oah.errors import InvalidRequest

_MAX_NAMED_VARIABLES = 5
_SESSION_TRAIT = "="
"""The prefix of the trait that holds a session's ID.

Other traits have the form `NAME=DIGEST`, and no variable has an empty name.
"""
# If a profile does not declare its provider's variables, the session's secrets and these names stand for them.
_ACCESS_NAME = re.compile(r"(KEY|TOKEN|BASE_URL|API_BASE|ENDPOINT)$")
_KEY_NAME = re.compile(r"(API_KEY|AUTH_TOKEN)$")


def find_provider_circuit(session: Session, rules: ProviderRules) -> Circuit:
    """Return the circuit of the session's model provider."""
    provider = resolve_provider(rules, session.env)
    if not provider.credential_names:
        return _build_provider_circuit(session, (), _list_secrets(session, filter(_KEY_NAME.search, session.env)))
    names = (*provider.credential_names, *provider.destination_names, *rules.selectors, rules.settings_variable)
    secrets = _list_secrets(session, provider.credential_names)
    return _build_provider_circuit(session, sorted(set(filter(None, names))), secrets)


def find_repository_circuit(session: Session) -> Circuit | None:
    """Return the circuit of the session's git server, unless its runs can complete without that server."""
    needs_server = session.checkout is None or session.options.get("auto_publish")
    return _build_repository_circuit(session) if needs_server else None


def _build_repository_circuit(session: Session) -> Circuit | None:
    repository = session.repository
    if repository is None:
        return None
    try:
        address = repository.address.host if repository.secret else repository.url
    except InvalidRequest:
        return None
    return Circuit(
        id=_digest(CircuitKind.REPOSITORY, session.workspace_id, address, repository.secret),
        kind=CircuitKind.REPOSITORY,
        workspace_id=session.workspace_id,
        subject=repository.name or repository.url,
        scope=f"{session.lane.pool} {repository.url}",
        secrets=tuple(dict.fromkeys(filter(None, (repository.secret, repository.api_secret)))),
        pushes=bool(session.options.get("auto_publish")),
        traits=frozenset({_SESSION_TRAIT + session.id}),  # Git runs without the session's variables.
    )


def list_copy_circuits(session: Session) -> list[Circuit]:
    """Return the circuits of a session's copies: one for all team repositories, and one for each read grant."""
    repository = session.repository
    if repository is None or repository.name is None:
        return []
    return [_build_copy_circuit(session, granted) for granted in (None, *repository.reads)]


def find_copy_circuit(session: Session, copied: GitRepository, *, is_team: bool) -> Circuit:
    """Return one of `list_copy_circuits`, with the name and the secret of the repository that has failed."""
    circuit = _build_copy_circuit(session, None if is_team else copied.name)
    return replace(circuit, subject=copied.name or copied.url, secrets=(copied.secret,) if copied.secret else ())


def _build_copy_circuit(session: Session, granted: str | None) -> Circuit:
    """Build the circuit of a granted repository, or for None that of all team repositories.

    The teams have a circuit for each profile, because only a worker knows whether a profile takes their files.
    """
    source = ("grant", granted) if granted else ("teams", session.lane.profile)
    return Circuit(
        id=_digest(CircuitKind.COPY, session.workspace_id, source),
        kind=CircuitKind.COPY,
        workspace_id=session.workspace_id,
        subject=granted or "",
        scope=session.lane.pool,
        traits=frozenset({_SESSION_TRAIT + session.id}),
    )


def find_worker_circuit(session: Session, worker_id: WorkerId, used: Sequence[Circuit] = ()) -> Circuit:
    """Return the circuit of a worker, which the sessions of one workspace and lane share.

    `used` has the circuits of the outside systems with which the attempt has succeeded, or the one that has failed.
    """
    return Circuit(
        id=_digest(CircuitKind.WORKER, session.workspace_id, str(session.lane), worker_id),
        kind=CircuitKind.WORKER,
        workspace_id=session.workspace_id,
        subject=session.lane.profile,
        scope=str(session.lane),
        variables=tuple(name for each in used for name in each.variables),
        traits=_list_dependency_traits(used),
        worker_id=worker_id,
    )


def name_dependency(circuit: Circuit) -> str:
    """Return the name of the model or the repository, with its credential, that an outside system's circuit uses."""
    return _digest(circuit.id, circuit.scope)


def _list_dependency_traits(used: Iterable[Circuit | None]) -> frozenset[str]:
    """Describe each dependency at three widths, so that failures with different ones still share what is alike."""
    return frozenset(trait for each in used if each for trait in (each.kind.value, each.id, name_dependency(each)))


def find_dependency_traits(breaker: Breaker, session: Session, *, with_repository: bool = True) -> frozenset[str]:
    """Return the traits of a session's dependencies, for a comparison with those of a worker's breaker."""
    provider = _build_provider_circuit(session, breaker.circuit.variables, ())
    repository = _build_repository_circuit(session) if with_repository else None
    return _list_dependency_traits((provider, repository, *list_copy_circuits(session)))


def shares_fault(breaker: Breaker, session: Session) -> bool:
    """Return whether a session of the lane of a breaker's host uses what has failed there."""
    if breaker.circuit.worker_id:
        return breaker.circuit.traits <= find_dependency_traits(breaker, session)
    return covers_session(breaker, session)


def is_in_scope(breaker: Breaker, circuit: Circuit) -> bool:
    """Return whether a breaker applies to a session. `circuit` describes that session's use of an outside system.

    The circuit IDs must match. So must the scopes, unless the breaker is general. A breaker for a fault that follows
    the agent's work applies only to sessions that push, and a worker's breaker only to those with its dependency.
    """
    if breaker.circuit.worker_id:
        return circuit.id == breaker.circuit.id and breaker.circuit.traits <= circuit.traits
    if breaker.follows_work and not circuit.pushes:
        return False
    return circuit.id == breaker.circuit.id and (breaker.is_general or circuit.scope == breaker.circuit.scope)


def has_passed_trial(breaker: Breaker, circuit: Circuit) -> bool:
    """Return whether a success with `circuit` shows that a trial of a copy's breaker has got all its copies.

    The trial may no longer need the failed repository, for example because that was deleted.
    """
    is_trial = any(_SESSION_TRAIT + each in circuit.traits for each in breaker.trials)
    return is_trial and breaker.circuit.kind is circuit.kind is CircuitKind.COPY


def covers(breaker: Breaker, circuit: Circuit) -> bool:
    """Return whether a breaker applies to a session with this circuit.

    The session must be in the breaker's scope, and have every trait that the failed sessions share.
    """
    return is_in_scope(breaker, circuit) and breaker.circuit.traits <= circuit.traits


def find_sole_session(breaker: Breaker) -> str | None:
    """Return the ID of the one session that has caused all of a breaker's failures, or None if several have failed."""
    ids = (each.removeprefix(_SESSION_TRAIT) for each in breaker.circuit.traits if each.startswith(_SESSION_TRAIT))
    return next(ids, None)


def covers_session(breaker: Breaker, session: Session) -> bool:
    """Return whether a session depends on a breaker's circuit. No session depends on a certain worker."""
    if breaker.circuit.kind is CircuitKind.PROVIDER:
        return covers(breaker, _build_provider_circuit(session, breaker.circuit.variables, ()))
    if breaker.circuit.kind is CircuitKind.COPY:
        return any(covers(breaker, each) for each in list_copy_circuits(session))
    circuit = find_repository_circuit(session)
    return circuit is not None and covers(breaker, circuit)


def describe_fault(breaker: Breaker) -> str:
    """Return a clause that names a breaker's cause."""
    circuit = breaker.circuit
    if circuit.worker_id:
        return f"the worker that has a free slot keeps failing the runs of {circuit.subject} with {breaker.code}"
    if circuit.kind is CircuitKind.COPY:
        return f"the repository {circuit.subject} cannot be copied, with {breaker.code}{_describe_traits(breaker)}"
    credential = f"the secret {' or '.join(circuit.secrets)}" if circuit.secrets else "the sessions' credential"
    system = "git server" if circuit.kind is CircuitKind.REPOSITORY else "model provider"
    fault = get_fault(breaker.code)
    if breaker.code == ProviderError.QUOTA:
        effect = f"has no quota left for {credential}"
    elif breaker.code == ProviderError.RATE_LIMIT:
        effect = f"limits the rate of {credential}"
    elif fault.is_credential:
        effect = f"rejects {credential}"
    else:
        effect = "is unavailable" if fault.is_transient else f"fails the requests with {breaker.code}"
    return f"the {system} of {circuit.subject} {effect}{_describe_traits(breaker)}"


def _describe_traits(breaker: Breaker) -> str:
    """Name the session or the variables that the failures share, because they may be the real cause."""
    if session_id := find_sole_session(breaker):
        return f" (only session {session_id} has failed)"
    shared = {each.partition("=")[0] for each in breaker.circuit.traits} - set(breaker.circuit.variables)
    names = sorted(name for name in shared if not _KEY_NAME.search(name))
    return f" (all failed sessions set {', '.join(names[:_MAX_NAMED_VARIABLES])})" if names else ""


def _list_secrets(session: Session, variables: Iterable[str]) -> list[str]:
    values = (session.env.get(name, "") for name in variables)
    return [value["secret"] for value in values if not isinstance(value, str)]


def _build_provider_circuit(session: Session, variables: Sequence[str], secrets: Sequence[str]) -> Circuit:
    guessed = (name for name, value in session.env.items() if not isinstance(value, str) or _ACCESS_NAME.search(name))
    values = {name: session.env[name] for name in variables or guessed if name in session.env}
    source = values or session.lane.pool  # Without variables, the program uses its worker's or its caller's login.
    return Circuit(
        id=_digest(CircuitKind.PROVIDER, session.workspace_id, session.lane.profile, source),
        kind=CircuitKind.PROVIDER,
        workspace_id=session.workspace_id,
        subject=session.lane.profile,
        scope=f"{session.lane.pool} {session.options.get('model', '')}",
        secrets=tuple(dict.fromkeys(secrets)),
        variables=tuple(variables),
        traits=frozenset(
            {_SESSION_TRAIT + session.id, *(f"{name}={_digest(each)}" for name, each in session.env.items())}
        ),
    )


def _digest(*parts: object) -> str:
    return "brk_" + hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()[:20]
