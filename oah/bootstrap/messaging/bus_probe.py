"""Test the event bus as an application would, for `oah doctor`."""

from __future__ import annotations

import secrets
import tempfile
from contextlib import closing
from pathlib import Path

from oah.adapters.sql.bus.application import create_scratch_engine
from oah.bootstrap.messaging.bus_url import resolve_bus_url
from oah.bus import Caller, Response
from oah.bus.transports import open_transport
from oah.core.model.messaging.bus import REQUEST_STREAM
from oah.core.policy.sessions.defaults import PROBE_LABEL
from oah.settings import Settings


def probe_bus_broker(settings: Settings) -> None:
    """Inspect the request stream. Raises an `OahError` if the broker is unavailable or denies access."""
    with closing(open_transport(resolve_bus_url(settings))) as transport:
        transport.inspect(REQUEST_STREAM)


def send_probe(
    settings: Settings, key: str | None, *, agent: str, pool: str, workspace: str | None, seconds: float
) -> tuple[str, Response | None]:
    """Send one request, and return its ID with the response if that arrives in time."""
    probe_bus_broker(settings)
    with tempfile.TemporaryDirectory(prefix="oah-doctor-") as directory:
        engine = create_scratch_engine(Path(directory, "bus.db"), "probe")
        with Caller(engine, resolve_bus_url(settings), key=key, workspace=workspace, name="oah-doctor") as caller:
            route = f"oah-doctor-{secrets.token_hex(4)}"
            session = {"pool": pool, "labels": {PROBE_LABEL: "true"}}
            with engine.begin() as connection:
                request = caller.send(
                    connection, route=route, capability=agent, payload="true", deadline=seconds, session=session
                )
            try:
                return request.id, caller.wait(request.id, seconds)
            except TimeoutError:
                return request.id, None
