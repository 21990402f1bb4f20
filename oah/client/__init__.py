"""The Python SDK for submitting, monitoring and managing agent runs.

Start with `Client` or `AsyncClient`. Methods return dicts whose types are in `documents`, and raise errors from
`oah.errors`. Submits always carry an idempotency key, so automatic retries cannot duplicate a run.
"""

from oah.client.async_client import AsyncClient
from oah.client.client import Client, Event, SubmitItem
from oah.client.own_run import OwnRun
from oah.client.transport import ApiWarning
from oah.client.webhooks import verify_webhook
from oah.core import documents

__all__ = ["ApiWarning", "AsyncClient", "Client", "Event", "OwnRun", "SubmitItem", "documents", "verify_webhook"]
