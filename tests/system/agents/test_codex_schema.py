"""Validate the messages of the direct Codex client against the schema that the installed program generates."""

import json
import subprocess
from contextlib import closing

import jsonschema
import pytest

from oah.core.dialogue.direct.codex import MODES
from tests.support.agents import real_agents
from tests.support.agents.direct_program import Program

IMAGE = {"type": "image", "mimeType": "image/png", "data": "AAAA"}
REQUESTS = {
    "item/commandExecution/requestApproval": "CommandExecutionRequestApprovalResponse",
    "item/fileChange/requestApproval": "FileChangeRequestApprovalResponse",
    "item/permissions/requestApproval": "PermissionsRequestApprovalResponse",
    "mcpServer/elicitation/request": "McpServerElicitationRequestResponse",
    "item/tool/requestUserInput": "ToolRequestUserInputResponse",
}


@pytest.fixture(scope="module")
def schemas(tmp_path_factory):
    directory = tmp_path_factory.mktemp("schema")
    command = ["codex", "app-server", "generate-json-schema", "--experimental", "--out", directory]
    subprocess.run(command, env={"PATH": real_agents.path("codex"), "HOME": str(directory)}, check=True)
    return {path.stem: json.loads(path.read_text()) for path in directory.glob("*.json")}


@pytest.fixture
def program(tmp_path):
    with closing(Program("codex", tmp_path)) as made:
        yield made


def test_requests_have_only_fields_that_the_schema_defines(schemas, program):
    client, schema = program.client, schemas["ClientRequest"]
    client.initialize(subagents=True)
    client.new_session({"cwd": "/w"})
    client.load_session({"cwd": "/w"}, replay=False)
    client.set_title("title")
    for mode, text in zip(MODES, ("/compact", "/review", "/review the parser"), strict=True):
        client.set_mode(mode)
        client.prompt(text, is_command=True)
        client.prompt("work", [IMAGE])
    program.send({"method": "turn/started", "params": {"threadId": "own", "turn": {"id": "1"}}})
    client.steer("more")
    client.cancel()
    requests = program.receive()
    assert len(requests) == 12
    variants = {each["properties"]["method"]["enum"][0]: each for each in schema["oneOf"]}
    for request in requests:
        variant = variants[request["method"]]
        jsonschema.Draft7Validator({**variant, "definitions": schema["definitions"]}).validate(request)
        fields = schema["definitions"][variant["properties"]["params"]["$ref"].rpartition("/")[2]]["properties"]
        assert request["params"].keys() <= fields.keys()


@pytest.mark.parametrize(("method", "response"), REQUESTS.items())
def test_each_answer_is_a_valid_response(schemas, program, method, response):
    assert json.dumps(method) in json.dumps(schemas["ServerRequest"])
    params = {"_meta": {"codex_approval_kind": "mcp_tool_call", "persist": "session"}}
    params["questions"] = [{"id": "a", "question": "Which?"}]
    for answer in ("yes", "2", "always", "no", None):
        [request] = program.send({"id": 1, "method": method, "params": params})
        result = program.choose(request, answer if request.options else None)["result"]
        jsonschema.validate(result, schemas[response])
