"""Routes for single sign-on. Their callers have no key yet."""

import logging
from collections.abc import Generator
from contextlib import contextmanager
from typing import Annotated

from fastapi import APIRouter
from pydantic import Field
from starlette.responses import Response

from oah.api.schemas.responses import json_response
from oah.api.state import ApiState, ApiStateDep
from oah.core.specs.base import Body
from oah.errors import Forbidden, NotFound, Unauthorized, Unavailable
from oah.services.access.sign_in import TERMINAL_CODE_LIFETIME, SingleSignOn

_NO_STORE = {"cache-control": "no-store"}
_Ascii = Annotated[str, Field(pattern=r"^[ -~]+$", max_length=8192)]
log = logging.getLogger(__name__)
router = APIRouter(prefix="/console/sso", include_in_schema=False)


class StartBody(Body):
    """The page from which a person signs in, and whether the provider should ask for the account again."""

    return_to: _Ascii
    choose_account: bool = False


class FinishBody(Body):
    """The provider's answer and the browser's flow secret. With `terminal_code`, only that terminal is signed in."""

    return_to: _Ascii
    secret: _Ascii
    state: _Ascii
    code: _Ascii
    workspace: str | None = Field(default=None, max_length=200)
    terminal_code: str | None = Field(default=None, max_length=40)


@router.get("")
async def describe_sign_in(state: ApiStateDep) -> Response:
    """Say whether single sign-on is configured."""
    return json_response({"enabled": state.context.sign_on is not None})


@router.post("/start")
def start_sign_in(body: StartBody, state: ApiStateDep) -> Response:
    """Return the provider's page and the secret that the browser needs afterwards."""
    with _use_sign_on(state) as sign_on:
        started = sign_on.start(body.return_to, choose_account=body.choose_account)
    return json_response({"url": started.url, "secret": started.secret}, 200, _NO_STORE)


@router.post("/terminal")
def start_terminal_sign_in(state: ApiStateDep) -> Response:
    """Return a key that becomes valid when a person enters the code on the returned page."""
    with _use_sign_on(state) as sign_on:
        started, code = sign_on.start_terminal()
    seconds = TERMINAL_CODE_LIFETIME.total_seconds()
    document = {"url": started.url, "key": started.secret, "code": code, "expires_in_seconds": seconds}
    return json_response(document, 200, _NO_STORE)


@router.post("/finish")
def finish_sign_in(body: FinishBody, state: ApiStateDep) -> Response:
    """Exchange the provider's answer for a browser token, or approve a terminal."""
    token = None
    with _use_sign_on(state) as sign_on:
        person = sign_on.authenticate(secret=body.secret, state=body.state, code=body.code)
        admission = sign_on.admit(person, workspace=body.workspace, return_to=body.return_to)
        if body.terminal_code is None:
            token = sign_on.issue_token(admission)
        else:
            sign_on.approve_terminal(admission, body.terminal_code)
    state.context.telemetry.count("oah_sign_ins_total", result="accepted")
    return json_response({"token": token, "person": person.name, "workspaces": admission.workspaces}, 200, _NO_STORE)


@contextmanager
def _use_sign_on(state: ApiState) -> Generator[SingleSignOn]:
    """Yield the service, and report its failures to the operator."""
    if state.context.sign_on is None:
        raise NotFound("single sign-on is not configured", hint="use an API key")
    try:
        yield state.context.sign_on
    except (Forbidden, Unauthorized, Unavailable) as error:
        result = {"no_access": "no_access", "sign_in_failed": "refused"}.get(error.code, "unavailable")
        state.context.telemetry.count("oah_sign_ins_total", result=result)
        log.warning("sign-in failed", extra={"reason": error.message, "hint": error.hint})
        raise
