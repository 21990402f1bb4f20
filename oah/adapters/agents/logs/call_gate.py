"""Hold each tool call until its step is stored, so that no call can act without a record.

The tool hook writes the call to a *ticket*, which is a scratch file, and waits. The worker reports the call as a step,
waits for the database, and renames the ticket. The hook then lets the call start.
"""

from contextlib import suppress

from oah.adapters.agents.logs.files import MAX_READ_BYTES
from oah.core.dialogue.config.options import OptionsTable
from oah.core.dialogue.protocol.fields import get_text
from oah.core.dialogue.transcripts.validation import parse_transcript_line
from oah.core.model.runs.step import StepKind, StepOutcome, StepReport
from oah.files.confined import ConfinedFile, Directory
from oah.ports.agent import TurnControl

GATE_SECONDS = 45
"""The hook then refuses the call. It must do so before the program gives up on the hook, and runs the call."""
GATE_SCRIPT = f"""\
end=$(($(date +%s) + {GATE_SECONDS}))
ticket=$(mktemp "$OAH_SCRATCH/call.XXXXXXXXXX") && printf %s "$call" > "$ticket" && mv "$ticket" "$ticket.held" ||
  {{ echo "OAH could not record this call, so it did not run." >&2; exit 2; }}
until [ -e "$ticket.held.go" ]; do
  if [ "$(date +%s)" -ge $end ] && rm "$ticket.held" 2>/dev/null; then
    echo "OAH could not record this call in time, so it did not run. Try again." >&2
    exit 2
  fi
  [ -d "$OAH_SCRATCH" ] && [ "$(date +%s)" -lt $((end + 5)) ] || exit 2
  sleep 0.01
done
rm -f "$ticket.held.go"
"""
_MAX_TICKETS = 1_000
_MIN_POLL_SECONDS = 0.005


def limit_wait(seconds: float, *, silent_seconds: float) -> float:
    """Shorten a wait for a program's messages, because a ticket arrives without one.

    Most tickets closely follow a message. The polls therefore slow down as the program stays silent.
    """
    return min(seconds, max(silent_seconds / 4, _MIN_POLL_SECONDS))


class CallGate:
    """The worker's side of the gate for one agent."""

    def __init__(self, scratch: Directory, options: OptionsTable) -> None:
        self._options = options
        self._scratch = scratch
        self._held: dict[ConfinedFile, StepReport | None] = {}

    def admit(self, control: TurnControl) -> None:
        """Report the calls that have reached the gate, and let them start if their steps are stored."""
        for found in self._scratch.find("call.*.held", limit=_MAX_TICKETS):
            if found.file not in self._held:
                with suppress(OSError):
                    self._held[found.file] = step = _read_step(found.file, self._options)
                    if step is not None:
                        control.on_step(step)
        if not self._held or not control.store_steps():
            return
        held, self._held = self._held, {}
        for ticket, step in held.items():
            try:
                ticket.move_to(f"{ticket.name}.go")
            except OSError:  # The hook has refused the call meanwhile.
                if step is not None:
                    control.on_step(StepReport(step.call_id, StepKind.TOOL, outcome=StepOutcome.DENIED))


def _read_step(ticket: ConfinedFile, options: OptionsTable) -> StepReport | None:
    """Return the start of a pending call. A ticket that cannot be parsed counts as a call of an unknown tool."""
    call = parse_transcript_line(ticket.read(MAX_READ_BYTES)) or {}
    name = get_text(call, "tool_name")
    if name.startswith(tuple(options.hook_unheld_tools)):
        return None
    data = {"input": call.get("tool_input"), **({"subagent": True} if call.get("agent_id") else {})}
    return StepReport(
        get_text(call, "tool_use_id") or ticket.name, StepKind.TOOL, options.hook_tool_names.get(name, name), data=data
    )
