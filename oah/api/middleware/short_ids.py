"""Expand an abbreviated ID in the request path, so that every route below that resource accepts it."""

import re

from starlette.concurrency import run_in_threadpool
from starlette.types import ASGIApp, Receive, Scope, Send

from oah.api import problems
from oah.core.model.access.workspace import Scope as KeyScope
from oah.errors import OahError
from oah.ports.store.sessions.short_ids import IdKind, ShortIdStore
from oah.services.access.short_ids import expand_id, is_abbreviation

_COLLECTIONS = {
    "runs": (IdKind.RUN, KeyScope.READ),
    "sessions": (IdKind.SESSION, KeyScope.READ),
    "queue/sessions": (IdKind.SESSION, KeyScope.OPERATE),
    "jobs": (IdKind.JOB, KeyScope.OPERATE),
    "webhooks": (IdKind.WEBHOOK, KeyScope.OPERATE),
    "rollouts": (IdKind.ROLLOUT, KeyScope.OPERATE),
    "keys": (IdKind.KEY, KeyScope.MANAGE),
}
"""The scope is the one needed to list the collection, because expanding an ID reveals as much as a list."""
_PATH = re.compile(rf"/v1/({'|'.join(_COLLECTIONS)})/([^/]+)(.*)")


class ShortIds:
    """ASGI middleware that runs after authentication. A full ID costs no query."""

    def __init__(self, app: ASGIApp, *, store: ShortIdStore) -> None:
        self._app = app
        self._store = store

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if match := _PATH.fullmatch(scope.get("path", "")):
            collection, text, rest = match.groups()
            kind, needed = _COLLECTIONS[collection]
            caller = scope["state"]["principal"]
            if is_abbreviation(kind, text) and caller.has_scope(needed):
                try:
                    full = await run_in_threadpool(expand_id, self._store, kind, text, caller.workspace_id)
                except OahError as error:
                    await problems.error_response(error)(scope, receive, send)
                    return
                scope["path"] = f"/v1/{collection}/{full}{rest}"
        await self._app(scope, receive, send)
