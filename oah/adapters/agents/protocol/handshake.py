"""Initialize a connection, then resume the session's conversation or start a new one."""

from collections.abc import Callable

from oah.adapters.agents.protocol.interface import PROTOCOL_VERSION, Call, Client
from oah.core.dialogue.launch import Launch
from oah.core.dialogue.protocol.content import list_mcp_servers
from oah.core.dialogue.protocol.fields import Json, get_object, get_text, get_value
from oah.core.dialogue.protocol.rules import ProtocolRules
from oah.core.dialogue.protocol.turn import INTERNAL_ERROR, RpcError
from oah.core.model.providers.provider_error import ProviderError, classify_provider_error
from oah.core.model.runs.error_owners import get_fault
from oah.errors import AgentError
from oah.ports.agent import RESUME_REFUSED, AgentKind, AgentSpec, ResumeInfo


class Handshake:
    """Sends the requests that make a newly started agent program ready for its first prompt.

    It checks the protocol version, authenticates if the profile asks for that, resumes or starts a conversation, and
    selects the permission mode. After `run`, `capabilities` and `version` describe the program.

    `wait` blocks until a request has its response and returns it, or raises if the program exits or takes too long.
    """

    def __init__(self, client: Client, rules: ProtocolRules, wait: Callable[[Call], Json | RpcError]) -> None:
        self.capabilities: Json = {}
        self.version = ""
        self._client = client
        self._rules = rules
        self._wait = wait

    def run(self, spec: AgentSpec, launch: Launch) -> ResumeInfo:
        """Perform the handshake, and return whether the conversation was resumed or is new.

        Raises AgentError `agent_not_ready`, `option_unsupported`, `provider_*` or `resume_refused`.
        """
        info = self._require(self._client.initialize(subagents=self._rules.subagents), "initialize")
        if (version := info.get("protocolVersion")) != PROTOCOL_VERSION:
            raise AgentError(f"unsupported ACP version {version}: expected {PROTOCOL_VERSION}", code="agent_not_ready")
        if method := self._rules.auth_method:
            self._require(self._client.authenticate(method), f"authenticate with {method!r}")
        self.capabilities = get_object(info, "agentCapabilities")
        self.version = get_text(info, "agentInfo", "version")
        settings = self._build_settings(spec, launch)
        replay = self.capabilities.get("loadSession") is True
        resumable = replay or get_value(self.capabilities, "sessionCapabilities", "resume") is not None
        if resumable and spec.session_ref and spec.fresh_because is None:
            opening = self._load(spec.session_ref, settings, replay=replay)
        else:
            opening = self._create(spec, settings, resumable=resumable)
        if mode := launch.mode or self._rules.mode:
            self.select_mode(mode)
        return opening

    def select_mode(self, mode: str) -> None:
        """Switch the program to a permission mode, such as plan mode. Raises AgentError `agent_not_ready`."""
        self._require(self._client.set_mode(mode), f"select mode {mode!r}")

    def _build_settings(self, spec: AgentSpec, launch: Launch) -> Json:
        servers = list_mcp_servers(launch.mcp_servers)
        for kind in sorted({str(each["type"]) for each in servers if "url" in each}):
            if not get_value(self.capabilities, "mcpCapabilities", kind):
                message = f"the program does not support MCP servers over {kind.upper()}"
                raise AgentError(message, code="option_unsupported")
        return {
            "cwd": spec.start_directory,
            "mcpServers": servers,
            "_meta": None if self._rules.config_env else launch.config or None,
        }

    def _load(self, session_id: str, settings: Json, *, replay: bool) -> ResumeInfo:
        """Resume the conversation, and try once more after an internal or provider error.

        A temporary provider error keeps its own code. Other errors are raised as `RESUME_REFUSED`, which makes the
        worker start a new conversation.
        """
        self._client.session_id = session_id
        call, code = self._client.load_session(settings, replay=replay), RESUME_REFUSED
        if isinstance(error := self._wait(call), RpcError) and (error.code == INTERNAL_ERROR or error.code > 0):
            call = self._client.load_session(settings, replay=replay)
            cause = classify_provider_error(str(error), status=error.code if error.code > 0 else None)
            code = cause.value if get_fault(cause).is_transient else code
        self._require(call, f"resume {session_id}", code=code)
        return ResumeInfo(kind=AgentKind.RESUMED, session_ref=session_id, resumable=True)

    def _create(self, spec: AgentSpec, settings: Json, *, resumable: bool) -> ResumeInfo:
        session_id = get_text(self._require(self._client.new_session(settings), "start a session"), "sessionId")
        if not session_id:
            raise AgentError("the program started a session without an ID", code="agent_not_ready")
        self._client.session_id = session_id
        if get_value(self.capabilities, "sessionCapabilities", "title") is not None:
            self._wait(self._client.set_title(spec.conversation_title))  # After an error, the program picks one.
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
