"""Load the OpenAPI description and the GraphQL schema that GitHub publishes."""

import json
from pathlib import Path

from tests.support.agents.real_agents import npm

PACKAGE = "@octokit/openapi@24.0.0"
GRAPHQL_PACKAGE = "@octokit/graphql-schema@16.0.0"


def load_description():
    return json.loads(_read(PACKAGE, "generated/api.github.com.json"))


def load_graphql_schema():
    """Return the result of the schema's introspection."""
    return json.loads(_read(GRAPHQL_PACKAGE, "schema.json"))


def _read(package, file):
    name, _, version = package.rpartition("@")
    cache = Path.home() / ".cache/oah-github" / version
    path = cache / "node_modules" / name / file
    if not path.exists():
        npm("install", "--no-audit", "--no-fund", "--prefix", str(cache), package)
    return path.read_text()
