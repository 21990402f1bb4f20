"""Collect what a session gets from the user's environment."""

import os
from dataclasses import replace
from pathlib import Path

from oah.cli.commands.start.caller_environment import CallerEnvironment
from oah.cli.commands.start.local_profiles import find_profile, stamp_program
from oah.cli.commands.start.user_environment import UserEnvironmentReader, needs_own_home
from oah.cli.display.notices import print_once
from oah.cli.supervisor.control import Handover
from oah.core.model.sessions.user_environment import EnvironmentChoice
from oah.core.policy.providers.caller_keys import CallerKeys
from oah.runtime.exec_records import ExecRecords
lazy from oah.core import documents


def build_handover(session: documents.Session, data_dir: Path) -> Handover:
    """Read the user's keys, `PATH` and settings, and report those that the agent lacks. Raises InvalidRequest."""
    profile = find_profile(data_dir, session["agent"])
    caller = CallerEnvironment(session["agent"], profile)
    user = configuration = None
    distrusts = False
    inherited: set[str] = set()
    choice = ExecRecords(data_dir).get_environment(session["id"])
    if profile is not None:
        reader = UserEnvironmentReader(session, profile)
        user = reader.read(choice)
        configuration = reader.configuration
        inherited = reader.entries
        distrusts = reader.distrusts_project()
        for notice in dict.fromkeys(reader.notices):  # A warning needs attention, so each conversation repeats it.
            print_once(data_dir, notice, again=notice.startswith("warning:") and not session.get("last_run"))
    caller_keys = caller.build_caller_keys(session, data_dir, program=stamp_program(profile), inherited=inherited)
    of_children = replace(choice, owner="") if user else EnvironmentChoice()
    delegates = {
        name: _read_delegate(session, name, data_dir, of_children, caller_keys if name == session["agent"] else None)
        for name in session.get("delegate_to", ())
    }
    caller_keys = replace(
        caller_keys,
        path=os.environ.get("PATH", ""),
        user=user,
        configuration=configuration,
        distrusts_project=distrusts,
        delegates=delegates,
    )
    return Handover(session=session, caller_keys=caller_keys, variables=caller.variables(session))


def _read_delegate(
    lead: documents.Session, agent: str, data_dir: Path, choice: EnvironmentChoice, keys: CallerKeys | None
) -> CallerKeys:
    """Read the user's keys and settings for an agent to which the lead may delegate.

    They are those that the user's own session with `agent` would get, except that the lead's variables take precedence.
    `keys` are the lead's keys, if the lead uses the same agent.
    """
    profile = find_profile(data_dir, agent)
    caller = CallerEnvironment(agent, profile)
    child, env = lead, {}
    if keys is None:
        has_key = profile and profile.proxy and not lead["env"].keys().isdisjoint(profile.proxy.keys)
        fields = (
            {} if has_key else caller.session_fields({**lead, "env": {}, "metadata": {}}, {}, data_dir, is_child=True)
        )
        env = fields.get("env", {})
        child = {**lead, "agent": agent, "env": env | lead["env"], "metadata": fields.get("metadata", {})}
    if profile is None:
        return replace(keys or caller.build_caller_keys(child, data_dir), env=env)
    reader = UserEnvironmentReader(child, profile, is_child=True)
    user = None if needs_own_home(profile) else reader.read(choice)
    keys = keys or caller.build_caller_keys(child, data_dir, program=stamp_program(profile), inherited=reader.entries)
    distrusts = reader.distrusts_project()
    return replace(keys, env=env, user=user, configuration=reader.configuration, distrusts_project=distrusts)
