"""Choose a coding agent for a user who has not named one."""

from collections.abc import Callable, Collection, Iterable, Sequence

from oah.core.model.sessions.drivers import Drivers
from oah.errors import InvalidRequest


def choose_agent(
    programs: Iterable[Sequence[str]],
    available: Collection[str],
    configured: Collection[str] = (),
    list_recent: Callable[[], Iterable[str | None]] = tuple,
) -> str:
    """Return the profile of the only installed agent program or, if there are several, of the only `configured` one.

    `programs` lists each program's profiles in order of preference. If no single program stands out, the project's
    latest one is chosen. `list_recent` returns the profiles of its runs, newest first. If that does not decide either,
    this raises InvalidRequest with the choices.
    """
    best = {name: names for names in programs if (name := next((each for each in names if each in available), None))}
    candidates = [name for name in best if name in configured] or list(best)
    if len(candidates) == 1:
        return candidates[0]
    if candidates and (
        latest := next((name for used in list_recent() for name in candidates if used in best[name]), None)
    ):
        return latest
    if best:
        raise InvalidRequest("several agents are installed", hint=f"pass --agent with one of: {', '.join(best)}")
    hint = "install one (see `oah agent list --here`), or pass --agent with one of: "
    raise InvalidRequest("no coding agent is installed", hint=hint + (", ".join(sorted(available)) or "-"))


def list_awaited(programs: Iterable[Sequence[str]], served: Collection[str], pending: Collection[str]) -> list[str]:
    """Return the profiles whose `pending` check is worth waiting for before an agent is chosen.

    Each would become its program's best available profile by passing. `programs` lists each program's profiles, best
    first.
    """
    best = (next((name for name in names if name in served or name in pending), None) for names in programs)
    return [name for name in best if name is not None and name not in served]


def list_best(programs: Iterable[Drivers], served: Collection[str]) -> set[str]:
    """Return one profile for each program: the successor if a worker serves it, or else the recommended one."""
    return {each.successor if each.successor in served else each.recommended for each in programs}
