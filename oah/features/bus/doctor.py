"""Test the event bus as an application would, for `oah doctor`."""

import secrets
import tempfile
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from oah.bus import Caller, Response
from oah.bus.sql.application import create_scratch_engine
from oah.bus.transports import open_transport
from oah.core.model.messaging.bus import AGENTS, REQUEST_STREAM, RESPONSE_STREAM, delivery_stream, reply_stream
from oah.core.policy.sessions.defaults import PROBE_LABEL
from oah.features.bus.config import resolve_bus_url
from oah.settings import Settings

_PROBE_NAME = "oah-doctor"
_PROBE_IDENTITY = "probe"
RELAY_STREAMS = (REQUEST_STREAM, RESPONSE_STREAM, delivery_stream(AGENTS))
PROBE_STREAM = reply_stream(f"{_PROBE_NAME}.{_PROBE_IDENTITY}")


def probe_bus_broker(settings: Settings, streams: Sequence[str] = RELAY_STREAMS) -> None:
    """Raise an `OahError` if the broker is unavailable, denies access or lacks the setup of a stream."""
    with closing(open_transport(resolve_bus_url(settings))) as transport:
        transport.inspect(REQUEST_STREAM)
        for stream in streams:
            transport.check_setup(stream)


def send_probe(
    settings: Settings, key: str | None, *, agent: str, pool: str, workspace: str | None, seconds: float
) -> tuple[str, Response | None]:
    """Send one request, and return its ID with the response if that arrives in time."""
    probe_bus_broker(settings, [PROBE_STREAM])
    with tempfile.TemporaryDirectory(prefix="oah-doctor-") as directory:
        engine = create_scratch_engine(Path(directory, "bus.db"), _PROBE_IDENTITY)
        with Caller(engine, resolve_bus_url(settings), key=key, workspace=workspace, name=_PROBE_NAME) as caller:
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
