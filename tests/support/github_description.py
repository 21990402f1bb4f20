"""Load the OpenAPI description that GitHub publishes."""

import json
from pathlib import Path

from tests.support.real_agents import npm

PACKAGE = "@octokit/openapi@24.0.0"


def load_description():
    cache = Path.home() / ".cache/oah-github" / PACKAGE.rpartition("@")[2]
    path = cache / "node_modules/@octokit/openapi/generated/api.github.com.json"
    if not path.exists():
        npm("install", "--no-audit", "--no-fund", "--prefix", str(cache), PACKAGE)
    return json.loads(path.read_text())
