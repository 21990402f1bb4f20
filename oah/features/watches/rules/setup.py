"""Check the options of a watched repository, and the signature of its webhook."""

from collections.abc import Collection
from dataclasses import replace
from typing import cast

from oah.core.model.sessions.session import Session
from oah.core.options import AUTOMATIC_REVIEW, McpServer, SessionOptions
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.providers.resolution import resolve_provider
from oah.core.policy.sessions.user_environment import is_credential
from oah.errors import InvalidRequest

_HOW_TO_BIND = "store it with `oah secret set NAME --origin URL` and name it in the session defaults"


def list_script_agents(rules: AdmissionRules) -> set[str]:
    """Return the known profiles that have no model, and so may execute their input."""
    return rules.agent_options.keys() - rules.providers.keys()


def require_model(agent: str, rules: AdmissionRules) -> None:
    """Raise `InvalidRequest` (`cannot_watch`) if the agent, such as a shell, may execute text from the forge."""
    if agent in list_script_agents(rules):
        raise InvalidRequest(
            f"the agent '{agent}' may execute its input, so it cannot take text from a forge",
            code="cannot_watch",
            hint="choose a coding agent with --agent",
        )


def list_risks(
    session: Session, rules: AdmissionRules, *, bound_secrets: Collection[str], limits_hosts: bool
) -> list[str]:
    """Return the warnings about a session that will read text from the forge while nobody is present.

    `bound_secrets` names the secrets that have an origin. `limits_hosts` says whether the workspace has a host list.
    """
    agent, risks = session.lane.profile, []
    options = rules.agent_options.get(agent, ())
    if not _has_bound_key(session, rules, bound_secrets):
        risks.append(
            f"the provider's key is not bound to its origin, so an issue could make the agent reveal it; {_HOW_TO_BIND}"
        )
    if session.options.get("allowed_hosts") is None and not limits_hosts:
        risks.append("the agent can reach every host, so an issue could make it send the code away; pass --allow-host")
    if "permissions=all" in options and session.options.get("permissions") not in ("edit", "all"):
        risks.append("the agent may stop to ask before every edit, or may not edit at all; pass --permissions all")
    if "project_config" not in (*options, *session.options):
        risks.append(
            f"the agent '{agent}' may load hooks and MCP servers from a pull request's own files; choose one that can"
            " ignore them, or name their source with --project-config"
        )
    return risks


def restrict_to_review(session: Session, rules: AdmissionRules, *, bound_secrets: Collection[str]) -> Session:
    """Return the session of an automatic review, which has no value that the pull request's code must not read.

    Raises `InvalidRequest` (`cannot_watch`) if the agent needs such a value, or would load the checkout's settings.
    """
    agent = session.lane.profile
    source = session.options.get("project_config", "trusted_branch")
    if "project_config" not in rules.agent_options.get(agent, ()):
        raise InvalidRequest(
            f"automatic reviews need an agent that ignores a pull request's own settings, which '{agent}' cannot",
            code="cannot_watch",
            hint="choose an agent that lists project_config in `oah agent list`",
        )
    if source == "checkout":
        message = "automatic reviews cannot take the agent's settings from the checkout"
        raise InvalidRequest(message, code="cannot_watch", hint="pass --project-config trusted_branch")
    if not _has_bound_key(session, rules, bound_secrets):
        message = "automatic reviews need a provider key that is bound to its origin"
        raise InvalidRequest(message, code="cannot_watch", hint=_HOW_TO_BIND)
    env = {
        name: value
        for name, value in session.env.items()
        if (not is_credential(name, value) if isinstance(value, str) else value["secret"] in bound_secrets)
    }
    options = {**session.options, "project_config": source, AUTOMATIC_REVIEW: True}
    options.pop("delegate_to", None)
    if servers := session.options.get("mcp_servers"):
        options["mcp_servers"] = {name: each for name, each in servers.items() if not _has_credential(each)}
    return replace(session, env=env, options=cast(SessionOptions, options))


def describe_withheld(session: Session, review: Session) -> list[str]:
    """Return a warning if an automatic review lacks variables or MCP servers that the watch's other sessions have."""
    servers = session.options.get("mcp_servers", {}).keys() - review.options.get("mcp_servers", {}).keys()
    variables = sorted(session.env.keys() - review.env.keys())
    names = ", ".join([*variables, *(f"the MCP server {each}" for each in sorted(servers))])
    return [f"automatic reviews run without {names}, because they get no secret that is not bound"] if names else []


def _has_credential(server: McpServer) -> bool:
    texts = (server.get("url", ""), *server.get("args", ()))
    return bool(server.get("env") or server.get("headers")) or any(is_credential("", each) for each in texts)


def _has_bound_key(session: Session, rules: AdmissionRules, bound_secrets: Collection[str]) -> bool:
    provider = rules.providers.get(session.lane.profile)
    names = (*provider.keys, *resolve_provider(provider, session.env).credential_names) if provider else ()
    keys = [session.env[name] for name in names if name in session.env]
    return bool(keys) and all(not isinstance(each, str) and each["secret"] in bound_secrets for each in keys)
