"""The Python SDK for submitting, monitoring and managing agent runs.

Start with `Client`. Methods return the API's JSON documents as dicts and raise errors from `oah.errors`. Submits always
carry an idempotency key, so automatic retries cannot duplicate a run.
"""

from oah.client.client import Client, Event, SubmitItem
from oah.client.own_run import OwnRun
from oah.client.webhooks import verify_webhook

__all__ = ["Client", "Event", "OwnRun", "SubmitItem", "verify_webhook"]
