"""Query a process's status endpoints, bypassing any proxy, because they are internal to the deployment."""

import json
import urllib.error
import urllib.request
from typing import Any

from oah.errors import Broken, Unavailable
from oah.tls import create_client_context


def fetch_json(url: str, *, timeout: float, hint: str) -> Any:
    """Fetch a JSON document. Raises `Unavailable` if the request fails, or `Broken` if the body is not JSON."""
    handlers = [urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=create_client_context())]
    try:
        with urllib.request.build_opener(*handlers).open(url, timeout=timeout) as response:
            return json.loads(response.read())
    except (urllib.error.URLError, OSError) as error:
        reason = getattr(error, "reason", None) or error
        raise Unavailable(f"no answer from {url}: {reason}", hint=hint) from error
    except ValueError as error:
        raise Broken(f"{url} did not return JSON", hint=hint) from error
