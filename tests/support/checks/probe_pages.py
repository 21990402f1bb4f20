"""Read the metrics page of a process."""

import json
import urllib.error
import urllib.request
from typing import Any


def page(port: int, path: str) -> tuple[int, Any]:
    """Fetch a worker's public status endpoint."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=30) as answer:
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)
