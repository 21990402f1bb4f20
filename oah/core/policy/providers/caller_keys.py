"""Everything that a session gets from the user of `oah exec`. It stays in memory."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from oah.core.model.sessions.session import EnvValue, Session
from oah.core.model.sessions.user_configuration import UserConfiguration
from oah.core.model.sessions.user_environment import UserEnvironment
from oah.core.policy.providers.caller import Caller
from oah.core.policy.sessions.path_rules import Original

_CALLER = "CALLER_ENVIRONMENT"
_USER = "USER_ENVIRONMENT"
_CONFIGURATION = "USER_CONFIGURATION"
_PATH = "USER_PATH"
_DELEGATES = "USER_DELEGATES"
_DISTRUST = "USER_DISTRUSTS_PROJECT"


@dataclass(frozen=True, slots=True, kw_only=True)
class CallerKeys:
    """A caller's keys, `PATH` and settings for one session.

    Attributes:
        keys: The values of the secrets to which the session's and the caller's variables refer.
        path: The directories in which the session's programs are found.
        user: The user's home and variables, if the agent may run as its user.
        configuration: The settings of that user's program.
        distrusts_project: Whether those settings mark the session's project as untrusted.
        delegates: The `CallerKeys` of each agent to which the session may delegate.
        env: In an entry of `delegates`, the provider variables that a new session with that agent would store.
        original: The user's directory of which the session has a copy. The worker adds it.
    """

    caller: Caller
    keys: Mapping[str, str] = field(default_factory=dict, repr=False)
    path: str = ""
    user: UserEnvironment | None = None
    configuration: UserConfiguration | None = None
    distrusts_project: bool = False
    delegates: Mapping[str, CallerKeys] = field(default_factory=dict)
    env: Mapping[str, EnvValue] = field(default_factory=dict)
    original: Original | None = None

    def for_child(self, child: Session) -> CallerKeys:
        """Return the keys, rules and settings for a lead's child, which are those of the child's own agent program.

        If the lead runs without the user's environment, so does the child.
        """
        own = self.delegates.get(child.lane.profile, self)
        return CallerKeys(
            caller=replace(own.caller, session_id=child.id),
            keys={**self.keys, **own.keys},
            path=self.path,
            user=self.user and own.user,
            configuration=replace(own.configuration, own=None) if self.user and own.configuration else None,
            distrusts_project=self.distrusts_project or own.distrusts_project,
            env=own.env,
        )

    def encode(self) -> dict[str, str]:
        """Serialize for a supervisor's socket, in the form that earlier releases read too."""
        parts = {_CALLER: self.caller, _USER: self.user, _CONFIGURATION: self.configuration}
        entries = {**self.keys, _PATH: self.path, **{name: part.encode() for name, part in parts.items() if part}}
        if self.delegates:
            entries[_DELEGATES] = json.dumps({name: [each.encode(), each.env] for name, each in self.delegates.items()})
        return entries | ({_DISTRUST: "true"} if self.distrusts_project else {})

    @classmethod
    def decode(cls, entries: Mapping[str, str]) -> CallerKeys:
        """Deserialize the output of `encode`."""
        keys = dict(entries)
        caller = Caller.decode(keys.pop(_CALLER))
        path = keys.pop(_PATH, "")
        user = UserEnvironment.decode(keys.pop(_USER)) if _USER in keys else None
        configuration = UserConfiguration.decode(keys.pop(_CONFIGURATION)) if _CONFIGURATION in keys else None
        distrusts = bool(keys.pop(_DISTRUST, ""))
        encoded = json.loads(keys.pop(_DELEGATES, "{}"))
        delegates = {name: replace(cls.decode(each), env=env) for name, (each, env) in encoded.items()}
        return cls(
            caller=caller,
            keys=keys,
            path=path,
            user=user,
            configuration=configuration,
            distrusts_project=distrusts,
            delegates=delegates,
        )
