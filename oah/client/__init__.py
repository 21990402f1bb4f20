"""The Python SDK for submitting, monitoring and managing agent runs.

Start with `Client` or `AsyncClient`. Methods return dicts whose types are in `documents`, and raise errors from
`oah.errors`. Submits always carry an idempotency key, so automatic retries cannot duplicate a run.
"""

from oah.client.callbacks import Refusal, ask_in_terminal
from oah.client.client import Client, Event, SubmitItem
from oah.client.keyed_session import KeyedSession
from oah.client.own_run import OwnRun
from oah.client.transport import ApiWarning
from oah.client.webhooks import verify_webhook
from oah.core import documents
lazy from oah.client.async_client import AsyncClient  # Synchronous programs need no asyncio.
lazy from oah.core.documents import events

__all__ = [
    "ApiWarning",
    "AsyncClient",
    "Client",
    "Event",
    "KeyedSession",
    "OwnRun",
    "Refusal",
    "SubmitItem",
    "ask_in_terminal",
    "documents",
    "events",
    "verify_webhook",
]
