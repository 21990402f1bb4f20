"""Compile the JMESPath expressions in a profile's `[signals]` table."""

from typing import Any

import jmespath
from jmespath.functions import Functions, signature
from jmespath.visitor import TreeInterpreter

from oah.adapters.agents.terminal.matching import compile_re2
from oah.core.dialogue.config.profile import Profile
from oah.core.dialogue.config.signals import Expression, SignalRules, parse_signal_rules


class _LenientFunctions(Functions):
    """Returns null for arguments of the wrong type, because one log holds records of many shapes."""

    def call_function(self, function_name: str, resolved_args: Any) -> Any:
        try:
            return super().call_function(function_name, resolved_args)
        except jmespath.exceptions.JMESPathTypeError:
            return None

    @signature({"types": ["string"]}, {"types": ["string"]})
    def _func_capture(self, text: str, pattern: str) -> str | None:
        """Implement `capture(text, pattern)`, which returns the first group of the first match."""
        found = compile_re2(pattern).search(text)
        return next(iter(found.groups()), None) if found else None


_INTERPRETER = TreeInterpreter(jmespath.Options(custom_functions=_LenientFunctions()))
"""Shared by all expressions. `search` would build one for each evaluation, which at least doubles its cost."""


def compile_signal_rules(profile: Profile) -> SignalRules | None:
    """Compile the profile's `[signals]` table, if any. Raises InvalidRequest `invalid_profile`."""
    return parse_signal_rules(profile.tables, _compile, compile_re2, source=profile.source)


def _compile(text: str) -> Expression:
    expression = jmespath.compile(text).parsed
    _INTERPRETER.visit(expression, {})  # Unknown functions are only reported on evaluation.

    def evaluate(record: Any) -> Any:
        try:
            return _INTERPRETER.visit(expression, record)
        except ValueError, TypeError, RecursionError:
            return None

    return evaluate
