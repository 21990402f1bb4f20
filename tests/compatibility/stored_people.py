"""Fill a deployment with a sign-in, a person's key, and work under their name. Releases have these since 0.5.0."""

import json
from datetime import UTC, datetime
from typing import Any

import sqlalchemy as sa

from oah.adapters.sql.schema.runs import api_keys, logins
from tests.compatibility.deployment import Api, bearer

ACTOR = "person:dev@example.test"
_CONSOLE = "https://oah.example.test/console/"
_CLAIMS = {"email": "dev@example.test", "email_verified": True, "groups": ["leads"]}
_SIGN_IN_ENDS = datetime(2076, 1, 1, tzinfo=UTC)


def settings(provider: Any) -> dict[str, str]:
    return {
        "OAH_OIDC__ISSUER": provider.url,
        "OAH_OIDC__CLIENT_ID": "oah",
        "OAH_OIDC__CLIENT_SECRET": "dummy",
        "OAH_OIDC__CONSOLE_URL": _CONSOLE,
        "OAH_OIDC__ACCESS": json.dumps([{"group": "leads", "scope": "manage"}]),
    }


def sign_in(api: Api, provider: Any) -> str:
    """Follow the console's steps, and return the token."""
    started = api.call("POST", "/console/sso/start", {"return_to": _CONSOLE})
    answer = {"secret": started["secret"], **provider.authorize(started["url"], _CLAIMS)}
    return api.call("POST", "/console/sso/finish", {"return_to": _CONSOLE, **answer})["token"]


def write_person(api: Api, provider: Any) -> dict[str, Any]:
    """Sign in and work as that person. Return their credentials, their ids and the paths that must not change."""
    token = sign_in(api, provider)
    as_person = {"headers": bearer(token)}
    key = api.call("POST", "/v1/keys", {"name": "laptop", "workspace": "default", "scopes": ["read"]}, **as_person)
    session = api.call("POST", "/v1/sessions", {"agent": "shell", "cwd": "/"}, **as_person)["id"]
    run = api.finish(api.call("POST", f"/v1/sessions/{session}/runs", {"input": "echo mine"}, **as_person)["id"])
    paths = [f"/v1/sessions/{session}", f"/v1/runs/{run}"]
    return {"token": token, "key": key["secret"], "session": session, "run": run, "paths": paths}


def extend_sign_ins(database_url: str) -> None:
    """Keep the archive's sign-in valid. No setting allows more than 30 days, so this edits the stopped database."""
    statement = api_keys.update().where(api_keys.c.sign_in.is_not(None)).values(expires_at=_SIGN_IN_ENDS)
    assert _execute(database_url, statement) == 1


def extend_tokens(database_url: str) -> None:
    """Keep an unpacked archive's tokens valid. Each would otherwise end twelve hours after the archive was recorded."""
    _execute(database_url, logins.update().values(expires_at=_SIGN_IN_ENDS))


def _execute(database_url: str, statement: sa.Update) -> int:
    engine = sa.create_engine(database_url.replace("postgresql://", "postgresql+psycopg://"))
    with engine.begin() as connection:
        changed = connection.execute(statement).rowcount
    engine.dispose()
    return changed
