"""Collect what a session gets from the user's environment."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from oah.cli.commands.start.caller_environment import CallerEnvironment
from oah.cli.commands.start.local_profiles import find_profile, stamp_program
from oah.cli.commands.start.user_environment import UserEnvironmentReader
from oah.cli.notices import print_once
from oah.cli.supervisor.control import Handover
from oah.core.policy.providers.caller_keys import CallerKeys
from oah.runtime.exec_records import ExecRecords

if TYPE_CHECKING:
    from oah.core import documents


def build_handover(session: documents.Session, data_dir: Path) -> Handover:
    """Read the user's keys, `PATH` and settings, and report those that the agent lacks. Raises InvalidRequest."""
    profile = find_profile(data_dir, session["agent"])
    caller = CallerEnvironment(session["agent"], profile)
    user = configuration = None
    distrusts = False
    inherited: set[str] = set()
    if profile is not None:
        reader = UserEnvironmentReader(session, profile)
        user = reader.read(ExecRecords(data_dir).get_environment(session["id"]))
        configuration = reader.configuration
        inherited = reader.entries
        distrusts = reader.distrusts_project()
        print_once(data_dir, *dict.fromkeys(reader.notices), again=not session.get("last_run"))
    caller_keys = caller.build_caller_keys(session, data_dir, program=stamp_program(profile), inherited=inherited)
    others = [name for name in session.get("delegate_to", ()) if name != session["agent"]]
    caller_keys = replace(
        caller_keys,
        path=os.environ.get("PATH", ""),
        user=user,
        configuration=configuration,
        distrusts_project=distrusts,
        delegates={name: _read_delegate(session, name, data_dir) for name in others},
    )
    return Handover(session=session, caller_keys=caller_keys, variables=caller.variables(session))


def _read_delegate(lead: documents.Session, agent: str, data_dir: Path) -> CallerKeys:
    """Read the keys and rules that the user's own session with this agent would get. The lead's variables win."""
    profile = find_profile(data_dir, agent)
    caller = CallerEnvironment(agent, profile)
    has_key = (
        profile is not None and profile.proxy is not None and not lead["env"].keys().isdisjoint(profile.proxy.keys)
    )
    fields = {} if has_key else caller.session_fields({**lead, "env": {}, "metadata": {}}, {}, is_child=True)
    env = fields.get("env", {})
    child: documents.Session = {
        **lead,
        "agent": agent,
        "env": env | lead["env"],
        "metadata": fields.get("metadata", {}),
    }
    distrusts = profile is not None and UserEnvironmentReader(child, profile).distrusts_project()
    caller_keys = caller.build_caller_keys(child, data_dir, program=stamp_program(profile))
    return replace(caller_keys, env=env, distrusts_project=distrusts)
