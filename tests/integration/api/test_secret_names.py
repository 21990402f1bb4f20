"""Every field that takes a secret's name refuses a credential, and a row that already has one still loads."""

import ast
import importlib
import re
from contextlib import closing

import pytest

from oah.api.openapi.document import build_openapi
from oah.bootstrap.features import list_routers
from oah.core.specs.base import Body
from oah.core.specs.session import BusSession
from oah.errors import InvalidRequest
from oah.features.schedules.sql.definitions import ScheduleRepository
from tests.support.harnesses.api import deploy
from tests.support.servers.servers_redis import FakeServer
from tests.support.source import PACKAGE, files, name, nodes, tree

TOKEN = "ghp_" + "dummy1" * 6
URL = "https://git.example.test/shop.git"
TAKE_A_VALUE = {"/v1/webhooks", "/v1/webhooks/{webhook_id}"}
"""A webhook's `secret` is the signing secret itself."""
PARSE_NEW_INPUT = {
    "features/bus/services/agent_runtime.py",
    "cli/commands/work/run_batch.py",
    "services/delegation/key_tools.py",
}


@pytest.fixture
def api(sqlite_url, tmp_path):
    with closing(FakeServer().broker()) as broker, deploy(sqlite_url, broker, tmp_path) as deployment:
        yield deployment


def list_bodies(schema, definitions):
    """Yield a document for each field of a schema that is named like a secret, with `TOKEN` in that field."""
    if "$ref" in schema:
        schema = definitions[schema["$ref"].rpartition("/")[2]]
    for choice in (*schema.get("anyOf", ()), *schema.get("oneOf", ()), *schema.get("allOf", ())):
        yield from list_bodies(choice, definitions)
    for field, inner in schema.get("properties", {}).items():
        values = [TOKEN] if re.search("secrets?(_name)?$", field) else list_bodies(inner, definitions)
        yield from ({field: each} for each in values)
    if isinstance(inner := schema.get("additionalProperties"), dict):
        yield from ({TOKEN: each} for each in list_bodies(inner, definitions))
    if "items" in schema:
        yield from ([each] for each in list_bodies(schema["items"], definitions))


def list_model_bodies(model):
    schema = model.model_json_schema()
    return list(list_bodies(schema, schema.get("$defs", {})))


def list_requests():
    document = build_openapi(list_routers(), "1")
    for path, operations in document["paths"].items():
        for method, operation in operations.items() if path not in TAKE_A_VALUE else ():
            schema = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema", {})
            for body in list_bodies(schema, document["components"]["schemas"]):
                yield method, re.sub(r"{.*?}", "any", path), body


def test_every_route_refuses_a_credential_without_repeating_it(api):
    requests = [*list_requests(), ("put", f"/v1/secrets/{TOKEN}", {"value": "dummy-value"})]
    assert len(requests) > 30
    with api.http() as http:
        for method, path, body in requests:
            response = http.request(method, path, json=body)
            assert "looks like a credential" in response.text, (method, path, body)
            assert TOKEN not in response.text, (method, path, body)
            expected = (400, "invalid_secret_name") if TOKEN in path else (422, "invalid_request")
            assert (response.status_code, response.json()["code"]) == expected, (method, path, body)


@pytest.mark.parametrize("body", list_model_bodies(BusSession))
def test_bus_request_refuses_a_credential(body):
    with pytest.raises(InvalidRequest, match="looks like a credential"):
        BusSession.parse(body)


def test_stored_definitions_with_a_credential_still_work(api):
    client, env = api.client(), {"A": {"secret": TOKEN}}
    api.store.repositories.put_repository("default", "shop", {"url": URL, "env": env}, by="old")
    schedule = client.create_schedule("old", "@yearly", session={"agent": "shell"}, run={"input": "true"})
    template = {"session": {"agent": "shell", "env": env}, "run": {"input": "true"}}
    api.store.open(ScheduleRepository).update_schedule(schedule["id"], None, {"template": template}, by="old")
    api.store.access.update_workspace("default", {"defaults": {"env": {"B": {"secret": TOKEN}}}}, by="old")

    assert client.update_repository("shop", check="true")["env"] == env
    assert client.create_session("shell", repository="shop")["state"] == "open"
    client.update_schedule("old", input="false")
    assert client.trigger_schedule("old")["run_id"]


def list_parsed_models(path):
    for node in nodes(tree(path)):
        match node:
            case ast.Call(func=ast.Attribute(value=ast.Name(id=model), attr="parse")) if model[0].isupper():
                module = ".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts)
                yield getattr(importlib.import_module(module), model, object)


def test_only_new_input_is_parsed_with_the_check():
    """Everything else needs `parse_stored`."""
    strict = {
        name(path).removeprefix("oah/")
        for path in files(".py", under=PACKAGE)
        if ".parse(" in path.read_text()
        and any(issubclass(each, Body) and list_model_bodies(each) for each in list_parsed_models(path))
    }
    assert strict == PARSE_NEW_INPUT
