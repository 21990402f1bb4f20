"""Answer the commands and workers that connect to a supervisor. See `oah.cli.supervisor.control`."""

import secrets
import socket
import threading
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from typing import Any

from oah.cli.supervisor.control import Channel, Handover, is_own
from oah.cli.supervisor.supervisor import Supervisor, Visit
from oah.core.policy.sessions.supervision import Ending
from oah.errors import AgentError, OahError, Unavailable


class ControlServer:
    """Gives each connection a thread. `describe` returns the facts about the server that a command gets first."""

    def __init__(self, supervisor: Supervisor, describe: Callable[[], Mapping[str, Any]]) -> None:
        self._supervisor = supervisor
        self._describe = describe
        self._watchers: list[socket.socket] = []
        """Connections that stay open, so that their commands see this process exit."""

    def accept(self, listener: socket.socket, token: str) -> None:
        """Answer the peers that know the token, until the listener is shut down."""
        threading.Thread(target=self._accept, args=(listener, token), name="control", daemon=True).start()

    def adopt(self, connection: socket.socket) -> None:
        """Answer the command that has started this process. It counts as connected when this returns."""
        visit = self._supervisor.admit()
        assert visit is not None
        threading.Thread(target=self._converse, args=(Channel(connection), visit), name="command", daemon=True).start()

    def _accept(self, listener: socket.socket, token: str) -> None:
        with suppress(OSError), listener:
            while True:
                connection, _ = listener.accept()
                threading.Thread(target=self._admit, args=(connection, token), name="command", daemon=True).start()

    def _admit(self, connection: socket.socket, token: str) -> None:
        with suppress(OSError, ValueError), closing(Channel(connection)) as channel:
            greeting = channel.receive()
            if not (is_own(connection) and secrets.compare_digest(str(greeting.get("token")).encode(), token.encode())):
                return
            if "secrets_of" in greeting:
                self._answer_worker(channel, str(greeting["secrets_of"]))
            elif (visit := self._supervisor.admit()) is not None:
                self._converse(channel, visit)

    def _answer_worker(self, channel: Channel, session_id: str) -> None:
        try:
            caller_keys = self._supervisor.share_caller_keys(session_id)
        except (AgentError, Unavailable) as error:
            channel.send(error=error.message, hint=error.hint, final=isinstance(error, AgentError))
        else:
            channel.send(secrets={} if caller_keys is None else caller_keys.encode())

    def _converse(self, channel: Channel, visit: Visit) -> None:
        supervisor = self._supervisor
        message: dict[str, Any] = {}
        try:
            with suppress(OSError, ValueError):
                channel.send(
                    **self._describe(),
                    stays=supervisor.stays,
                    sessions=supervisor.list_sessions(),
                    pools=supervisor.list_pools(),
                )
                while (message := channel.receive()) and "done" not in message:
                    channel.send(**self._answer(message, visit))
                    if "stop" in message:
                        break
        finally:
            if supervisor.leave(visit, finished="done" in message) or "stop" in message:
                self._watchers.append(channel.socket.dup())
            channel.close()

    def _answer(self, message: Mapping[str, Any], visit: Visit) -> Mapping[str, Any]:
        supervisor = self._supervisor
        try:
            match message:
                case {"serve": fields}:
                    supervisor.serve(visit, Handover.decode(fields))
                case {"stay": _}:
                    supervisor.stay()
                case {"attend": None}:
                    supervisor.serve_all(message.get("shell"), message.get("session"))
                case {"attend": session_id}:
                    supervisor.detach(session_id)
                case {"stop": _}:
                    ending = Ending.STOPPED if message.get("interrupt") else Ending.REPLACED
                    return {"stopping": True, "interrupted": supervisor.end(ending)}
                case _:
                    raise Unavailable("the local server does not know this request", hint="stop it with `oah down`")
        except OahError as error:
            return {"error": error.message, "hint": error.hint}
        return {"stays": supervisor.stays}
