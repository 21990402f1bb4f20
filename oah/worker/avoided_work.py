"""The work that a running worker leaves to its peers, because its breakers for that work are open."""

from dataclasses import dataclass, replace

from oah.core.model.dispatch.breaker import ANY_SESSION, AvoidedRuns


@dataclass(slots=True)
class AvoidedWork:
    """The runs that each claim passes over. `WorkerBreakers` replaces `claims` every second."""

    claims: tuple[AvoidedRuns, ...] = ()

    def record_claim(self) -> None:
        """Allow no further trial of any session, because the latest claim may have taken one."""
        if any(each.trial == ANY_SESSION for each in self.claims):
            self.claims = tuple(
                replace(each, trial=None) if each.trial == ANY_SESSION else each for each in self.claims
            )
