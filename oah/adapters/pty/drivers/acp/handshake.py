"""Initialize an ACP connection, then resume the session's conversation or start a new one."""

from __future__ import annotations

from collections.abc import Callable

from oah.adapters.pty.drivers.acp.client import PROTOCOL_VERSION, AcpClient, Call
from oah.core.dialogue.acp.fields import Json, get_text, get_value
from oah.core.dialogue.acp.rules import AcpRules
from oah.core.dialogue.acp.turn import RpcError
from oah.core.model.provider_error import ProviderError
from oah.errors import AgentError
from oah.ports.agent import RESUME_REFUSED, AgentKind, AgentSpec, ResumeInfo


class Handshake:
    """Opens a session. `wait` returns the response to a call, or raises if the program exits or takes too long."""

    def __init__(self, client: AcpClient, rules: AcpRules, wait: Callable[[Call], Json | RpcError]) -> None:
        self._client = client
        self._rules = rules
        self._wait = wait

    def run(self, spec: AgentSpec) -> ResumeInfo:
        """Open the session. Raises AgentError `agent_not_ready`, `provider_authentication` or `resume_refused`."""
        info = self._require(self._client.initialize(), "initialize")
        if (version := info.get("protocolVersion")) != PROTOCOL_VERSION:
            raise AgentError(f"unsupported ACP version {version}: expected {PROTOCOL_VERSION}", code="agent_not_ready")
        if method := self._rules.auth_method:
            self._require(self._client.authenticate(method), f"authenticate with {method!r}")
        resumable = get_value(info, "agentCapabilities", "loadSession") is True
        if resumable and spec.session_ref and spec.fresh_because is None:
            opening = self._load(spec.session_ref, spec.cwd)
        else:
            opening = self._create(spec, resumable=resumable)
        if mode := self._rules.mode:
            self._require(self._client.set_mode(mode), f"select mode {mode!r}")
        return opening

    def _load(self, session_id: str, cwd: str) -> ResumeInfo:
        self._client.session_id = session_id
        self._require(self._client.load_session(session_id, cwd), f"resume {session_id}", code=RESUME_REFUSED)
        return ResumeInfo(kind=AgentKind.RESUMED, session_ref=session_id, resumable=True)

    def _create(self, spec: AgentSpec, *, resumable: bool) -> ResumeInfo:
        session_id = get_text(self._require(self._client.new_session(spec.cwd), "start a session"), "sessionId")
        if not session_id:
            raise AgentError("the program started a session without an ID", code="agent_not_ready")
        self._client.session_id = session_id
        if not resumable:
            return ResumeInfo(reason=spec.fresh_because)
        reason = spec.fresh_because or "first"
        return ResumeInfo(reason=reason, session_ref=session_id, before=spec.session_ref, resumable=True)

    def _require(self, call: Call, action: str, *, code: str = "agent_not_ready") -> Json:
        response = self._wait(call)
        if isinstance(response, RpcError):
            code = ProviderError.AUTHENTICATION.value if response.needs_authentication else code
            raise AgentError(f"the program could not {action}: {response}", code=code)
        return response
