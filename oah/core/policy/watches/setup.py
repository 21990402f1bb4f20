"""Check the options of a watched repository, and the signature of its webhook."""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Collection, Mapping

from oah.core.model.session import Session
from oah.core.policy.access.admission import Rules
from oah.core.policy.providers.resolution import resolve_provider
from oah.errors import InvalidRequest


def list_script_agents(rules: Rules) -> set[str]:
    """Return the known profiles that have no model, and so may execute their input."""
    return rules.agent_options.keys() - rules.providers.keys()


def require_model(agent: str, rules: Rules) -> None:
    """Raise `InvalidRequest` (`cannot_watch`) if the agent, such as a shell, may execute text from the forge."""
    if agent in list_script_agents(rules):
        raise InvalidRequest(
            f"the agent '{agent}' may execute its input, so it cannot take text from a forge",
            code="cannot_watch",
            hint="choose a coding agent with --agent",
        )


def list_risks(session: Session, rules: Rules, *, bound_secrets: Collection[str], limits_hosts: bool) -> list[str]:
    """Return the warnings about a session that will read text from the forge while nobody is present.

    `bound_secrets` names the secrets that have an origin. `limits_hosts` says whether the workspace has a host list.
    """
    agent, risks = session.lane.profile, []
    provider, options = rules.providers.get(agent), rules.agent_options.get(agent, ())
    names = (*provider.keys, *resolve_provider(provider, session.env).credential_names) if provider else ()
    keys = [session.env[name] for name in names if name in session.env]
    if not keys or not all(not isinstance(each, str) and each["secret"] in bound_secrets for each in keys):
        risks.append(
            "the provider's key is not bound to its origin, so an issue could make the agent reveal it;"
            " store it with `oah secret set NAME --origin URL` and name it in the session defaults"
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


def is_signed(secret: str, headers: Mapping[str, str], body: bytes) -> bool:
    """Return whether a webhook comes from the holder of a secret. The names of the headers are in lower case.

    GitHub, Gitea and Forgejo sign the body. GitLab sends the secret itself.
    """
    key = secret.strip().encode()
    signature = b"sha256=" + hmac.new(key, body, hashlib.sha256).hexdigest().encode()
    proofs = {"x-hub-signature-256": signature, "x-gitlab-token": key}
    return bool(key) and any(
        hmac.compare_digest(headers.get(name, "").encode("latin-1", "replace"), proof) for name, proof in proofs.items()
    )
