"""Give a model the steering text that an earlier attempt has left unread, and record which text it has had."""

import logging
from collections.abc import Collection
from dataclasses import replace

from oah.core.model.runs.run import StopReason
from oah.core.model.runs.steering import Steering, SteeringState
from oah.core.model.runs.turn import Describe, Message, Turn
from oah.core.policy.runs.steering import add_steering, describe_undelivered, list_unread
from oah.errors import OahError
from oah.ports.agent import TurnRequest
from oah.ports.store.protocol import Settlement
from oah.ports.store.runs.steering import SteeringStore
from oah.worker.execution.agent_launcher import AttemptAgent
from oah.worker.execution.turn_control import AttemptControl

log = logging.getLogger(__name__)


class AttemptSteering:
    """The steering text of one attempt. `store` must not wait out an outage, because a stopped attempt uses it too."""

    def __init__(self, store: SteeringStore, control: AttemptControl, agent: AttemptAgent) -> None:
        self._store = store
        self._agent = agent
        self._control = control
        self._run = control.assignment.started.run
        self._unread = control.assignment.steering
        self._owed: list[Steering] = []

    def take_over(self) -> None:
        """Find the texts that the agent's conversation lacks. Only a later attempt or an interrupting run has any."""
        if self._run.attempt == 1 and self._run.position > 0:
            return
        if taken := self._control.store.steering.take_steering(self._control.assignment.fence):
            self._owed = list_unread(taken, self._agent.process.read_inputs(), self._run.id)
            self._mark_read([each for each in taken if each not in self._owed and each.state is not SteeringState.READ])

    def extend(self, turn: Turn, request: TurnRequest, *, has_input: bool) -> TurnRequest:
        """Add those texts to the first turn that works on the run's input, or to a wake's first message."""
        if not self._owed or request.command or isinstance(turn, Describe) or (isinstance(turn, Message) and has_input):
            return request
        owed, self._owed = self._owed, []
        self._unread.update({replace(each, state=SteeringState.PENDING): True for each in owed})
        text = add_steering(request.input, owed, self._run.id)
        return replace(request, input=text, may_expand_paths=lambda: False)  # The texts can have another sender.

    def follow(self, *, has_completed: bool) -> None:
        """Record the texts that the model has had. A turn completes only after those that its program has accepted."""
        if not self._unread:
            return
        sent = self._unread.copy()
        doubtful = [each for each, is_accepted in sent.items() if not (has_completed and is_accepted)]
        unread = list_unread(doubtful, self._agent.process.read_inputs(), self._run.id) if doubtful else []
        self._mark_read([each for each in sent if each not in unread])

    def warn_of_unread(self, settlement: Settlement) -> Settlement:
        """Add a warning to a run that ends with unread text, unless the run that interrupts it gets that text."""
        count = len(self._owed) + len(self._unread)
        if not count or settlement.retry is not None or self._control.lease.stop_reason is StopReason.INTERRUPT:
            return settlement
        outcome = settlement.outcome
        warnings = (*outcome.report.warnings, describe_undelivered(count))
        return replace(settlement, outcome=replace(outcome, report=replace(outcome.report, warnings=warnings)))

    def _mark_read(self, texts: Collection[Steering]) -> None:
        if not texts:
            return
        try:
            self._store.mark_steering_read([each.id for each in texts])
        except OahError as error:
            log.warning("run %s: cannot record that the model has read its steering text: %s", self._run.id, error)
            return
        for each in texts:
            self._unread.pop(each, None)
