"""Keep a workspace's patterns in force for a program without OAH's tool hook.

Rules see only the questions of such a program. It must therefore ask before each change, and never learn to stop.
"""

from dataclasses import dataclass, replace

from oah.core.model.runs.question import DialogKind, Question
from oah.core.options import Permissions
from oah.core.policy.runs.auto_answer import AnswerRules
from oah.errors import AgentError


@dataclass(frozen=True, slots=True)
class UnhookedProgram:
    """A coding agent whose calls OAH cannot check.

    At `asking_levels`, it makes no change unasked. None among them stands for a session that sets no level.
    """

    asking_levels: tuple[Permissions | None, ...]

    def require_enforcement(self, agent: str, level: Permissions | None, rules: AnswerRules) -> None:
        """Raise AgentError `option_unsupported` if the program would skip a workspace's pattern at this level."""
        binding = AnswerRules(rules.workspace).call_rules
        if level in self.asking_levels or not binding:
            return
        where = f"at the permission level '{level}'" if level else "without a permission level"
        cures = [f"pass --permissions {each}" if each else "set no level" for each in self.asking_levels]
        raise AgentError(
            f"{where}, the agent '{agent}' would skip the workspace's {binding[0].action} rule '{binding[0].name}'",
            code="option_unsupported",
            hint=", or ".join(cures) or "it has no level that works; use an agent that asks before each change",
        )

    def limit_choices(self, question: Question, rules: AnswerRules) -> Question:
        """Remove lasting approvals from a question, because they would hide later calls from a workspace's patterns."""
        plain = (question.plain_choice(approve=True), question.plain_choice(approve=False))
        if question.kind is not DialogKind.PERMISSION or None in plain or not AnswerRules(rules.workspace).call_rules:
            return question
        return replace(question, choices=tuple(each for each in question.choices if each in plain))
