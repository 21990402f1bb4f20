"""Ports that do nothing, for tests that need no hooks, resource limits or secrets."""

from datetime import timedelta

from oah.ports.hooks import HookResult
from oah.ports.resources import AttemptMeter


class NullHookCaller:
    """Hook caller for processes that do not run hooks."""

    def call(self, hook, facts, *, stop=lambda: False):
        return HookResult("not_started", "hooks are not configured in this process", timedelta(0))


class NullResourceMonitor:
    """A monitor for workers whose agents have no processes."""

    def begin(self, session_id, limits):
        return AttemptMeter(limits)

    def end(self, session_id):
        """Do nothing."""

    def loads(self):
        return {}

    def measure(self):
        return {}

    def meters(self):
        return {}

    def kill(self, session_id, violation=None):
        """Do nothing."""


class NullSecrets:
    """A source with no secrets."""

    def get_secret(self, name, workspace_id):
        return None

    def resolve_secret(self, name, workspace_id):
        return None
