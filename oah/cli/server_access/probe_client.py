"""Query a process's status endpoints, bypassing any configured proxy."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from typing import Any

from oah.errors import Broken, Unavailable

_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
"""Opens URLs without a proxy. Status endpoints are internal to the deployment, so a proxy may not reach them."""


def fetch_json(url: str, *, timeout: float, hint: str) -> Any:
    """Fetch a JSON document. Raises `Unavailable` if the request fails, or `Broken` if the body is not JSON."""
    try:
        with _DIRECT.open(url, timeout=timeout) as response:
            return json.loads(response.read())
    except (urllib.error.URLError, OSError) as error:
        reason = getattr(error, "reason", None) or error
        raise Unavailable(f"no answer from {url}: {reason}", hint=hint) from error
    except ValueError as error:
        raise Broken(f"{url} did not return JSON", hint=hint) from error
