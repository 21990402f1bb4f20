"""Track how far a run's input has got, and end an attempt that its recovery strategy does not allow.

`oah.core.policy.recovery.repeats` has the rules.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from oah.core.model.ids import WorkspaceId
from oah.core.model.runs.run import RecoveryStrategy, StartReason, Step
from oah.core.model.runs.turn import Continue, Message, Prompt, Turn
from oah.core.model.storage.checkpoint import Continuation
from oah.core.policy.recovery import repeats
from oah.core.policy.recovery.repeats import Progress
from oah.core.policy.runs import calls_in_doubt
from oah.ports.agent import TurnResult, TurnStatus
from oah.services.recovery.recover import RecoverOwners
from oah.worker.execution.endings import NOT_STARTED, Ended
from oah.worker.execution.turn_control import AttemptControl
from oah.worker.rules import ProfileRules
from oah.worker.state.assignments import Assignment, ReleasedAttempt


@dataclass(frozen=True, slots=True)
class Strategies:
    """Finds the recovery strategy of a worker's runs."""

    recover: RecoverOwners
    of_workspace: Callable[[WorkspaceId], RecoveryStrategy | None]

    def estimate(self, assignment: Assignment) -> RecoveryStrategy:
        """Return a run's strategy without a query. A change of the workspace's may take a few seconds to show."""
        run, session = assignment.started.run, assignment.started.session
        return self.recover.choose_strategy(run, session.lane.profile, self.of_workspace(run.workspace_id))


class RepeatGuard:
    """The progress of one attempt's input.

    Attributes:
        strategy: The run's recovery strategy when the attempt began.
        may_have_sent: Whether an earlier attempt may have sent the input.
    """

    def __init__(
        self, strategies: Strategies, control: AttemptControl, profile: ProfileRules, warn: Callable[[str], None]
    ) -> None:
        self._recover = strategies.recover
        self._control = control
        self._assignment = control.assignment
        self._profile = profile
        self._warn = warn
        started = control.assignment.started
        self.strategy = strategies.estimate(control.assignment)
        self.may_have_sent = repeats.may_have_sent_input(started.run, started.reason)
        self._at_start = Progress.CONTINUES if self.may_have_sent else Progress.NOT_SENT
        self._before_turn = self._progress = self._at_start

    @property
    def delays_calls(self) -> bool:
        """Whether each of the agent's calls must wait until its step is stored."""
        return self.strategy is RecoveryStrategy.REQUEUE_SAFE and self._profile.can_hold_calls

    # --- before the first turn ---

    def admit_opaque_input(self) -> None:
        """Raise Ended unless an input whose effects OAH cannot see may be sent, such as a script."""
        if self.may_have_sent:
            self._require(Progress.REPEATS, (), [calls_in_doubt.WHOLE_INPUT])

    def admit_unknown_calls(self) -> None:
        """Raise Ended unless the agent may go on although the run's steps cannot be read."""
        if self.may_have_sent:
            self._require(Progress.CONTINUES_IN_DOUBT, ["calls whose steps cannot be read"])

    def admit(self, steps: Sequence[Step], continuation: Continuation | None, *, sends_input: bool) -> list[str]:
        """Raise Ended unless the agent may go on. Otherwise warn of the calls in doubt, and describe them."""
        if not self.may_have_sent:
            return []
        attempts = self._control.store.runs.list_attempts(self._assignment.fence.run_id)
        calls = calls_in_doubt.describe_calls(calls_in_doubt.find_calls(attempts, steps, continuation))
        gaps = [calls_in_doubt.WHOLE_INPUT] if sends_input or self._profile.has_model else []
        if self._profile.can_hold_calls and not self._assignment.started.run.allows_command:
            gaps = calls_in_doubt.find_gaps(attempts, steps)
        self._require(repeats.classify(sends_input=sends_input, is_in_doubt=bool(calls or gaps)), calls, gaps)
        if calls:
            self._warn(calls_in_doubt.add_calls("the run went on after an interruption", calls))
        return calls

    def _require(self, progress: Progress, calls: Sequence[str], gaps: Sequence[str] = ()) -> None:
        fence = self._assignment.fence
        for owner in self._control.store.owners.get_owners([fence.session_id]):
            strategy = self._recover.find_strategy(owner)
            if not repeats.allows(strategy, progress):
                self._progress = progress
                is_drained = self._assignment.started.reason is StartReason.RELEASED
                cause = "worker_drained" if is_drained else "worker_lost"
                named = (*calls, *gaps) if strategy is RecoveryStrategy.REQUEUE_SAFE else tuple(calls)
                raise Ended(ReleasedAttempt(fence, self._assignment.ready_class, cause, refused_calls=named))

    # --- turns ---

    def begin_turn(self, turn: Turn, *, can_continue: bool, is_wake: bool) -> None:
        """Record that a turn's text is about to be sent. The messages of a wake count as its input."""
        self._before_turn = self._progress
        if isinstance(turn, Prompt | Continue):
            can_continue = can_continue and not self._assignment.started.run.allows_command
            self._progress = Progress.CONTINUES if can_continue else Progress.REPEATS
        elif isinstance(turn, Message) and is_wake:
            self._progress = Progress.REPEATS

    def end_turn(self, turn: Turn, result: TurnResult, *, has_repository: bool) -> None:
        """Record a turn's end. After a completed one, the next attempt in a repository resumes at the check."""
        is_completed = result.status is TurnStatus.COMPLETED
        if result.error_code in NOT_STARTED or (is_completed and isinstance(turn, Message)):
            self._progress = self._before_turn
        elif is_completed and has_repository:
            self._progress = Progress.CONTINUES

    def return_without_effect(self, *, has_sent_input: bool) -> None:
        """Record that a circuit breaker returns the run, because its program or its model did not respond."""
        is_first = has_sent_input and not self.may_have_sent
        self._progress = Progress.REPEATS_HARMLESSLY if is_first else self._at_start

    def stamp(self, released: ReleasedAttempt) -> ReleasedAttempt:
        """Add the input's progress to a release, whatever its cause."""
        return replace(released, progress=self._progress)
