"""Create the client for a profile's protocol."""

import json
import os
from collections.abc import Callable
from pathlib import PurePath
from typing import assert_never

from oah.adapters.agents.direct.claude import STATE_EVENTS_ENV, ClaudeClient
from oah.adapters.agents.direct.codex import CodexClient
from oah.adapters.agents.direct.connection import LineConnection
from oah.adapters.agents.drivers.agent_files import write_private_file
from oah.adapters.agents.protocol.interface import Connected
from oah.adapters.agents.session_files import open_scratch
from oah.core.dialogue.direct.claude_permissions import Site
from oah.core.dialogue.protocol.fields import Json, get_object
from oah.core.dialogue.protocol.rules import ProtocolRules
from oah.ports.agent import AgentSpec
lazy from oah.adapters.agents.acp.client import AcpClient  # the schema takes a second to import


def connect(
    rules: ProtocolRules, spec: AgentSpec, scratch: PurePath, *, config: Json, mode: str, warn: Callable[[str], None]
) -> Connected:
    """See `oah.adapters.agents.protocol.interface.Connect`."""
    match rules.protocol:
        case "acp":
            return Connected(AcpClient(scratch, uid=spec.uid))
        case "stream-json":
            settings = scratch / "settings.json"
            entries = dict(get_object(config, "settings"))
            if spec.own_permissions:  # The user's and the project's files decide.
                entries.pop("useAutoModeDuringPlan", None)
            write_private_file(open_scratch(spec, scratch).file(settings.name), json.dumps(entries))
            client = ClaudeClient(
                LineConnection(scratch, uid=spec.uid),
                warn,
                resume=spec.session_ref if spec.fresh_because is None else None,
                settings=get_object(config, "initialize"),
                site=_describe_site(spec),
            )
            omitted = ("--permission-mode=",) if spec.own_permissions else ()
            return Connected(client, (f"--settings={settings}", *client.arguments), omitted, STATE_EVENTS_ENV)
        case "app-server":
            return Connected(CodexClient(LineConnection(scratch, uid=spec.uid), warn, config=config, mode=mode))
        case _:
            assert_never(rules.protocol)


def _describe_site(spec: AgentSpec) -> Site:
    variables = {"HOME": spec.home, **(spec.user.variables if spec.user else {}), **spec.env}
    is_root = (os.geteuid() if spec.uid is None else spec.uid) == 0
    return Site(spec.start_directory, variables["HOME"], offers_bypass=not is_root or bool(variables.get("IS_SANDBOX")))
