"""GitHub's published description and schema have every request of a watch, and every field of the mock's responses."""

import json
import re
from urllib.parse import urlsplit

import graphql
import jsonschema_rs
import pytest

from oah.adapters.forge.pull_requests import HttpForge
from oah.core.model.forges.forge import ItemKind, ItemRef
from oah.core.model.forges.review import DiffLine, LineComment
from oah.core.parsing.git_url import parse_git_url
from tests.support.checks.github_description import load_description, load_graphql_schema
from tests.support.mocks.mock_forge import FINE_GRAINED, TOKEN, MockForge, connect, in_process


def exercise(forge):
    repo = forge.create()
    issue, pull = repo.open(), repo.open(branch="oah/s")
    repo.label(issue)
    repo.assign(issue)
    repo.dismiss(pull, repo.review(pull, "Almost", [("a.py", 3, "Rename")]))
    repo.check("main", "tests", "failed", log="The end")
    repo.check("main", "slow", "hung", log="Waiting")
    repo.check("main", "lint", "passed")
    project = connect(repo)
    project.verify()
    for change in project.list_changes(project.describe().now):
        project.edit_comment(change.ref, project.post_comment(change.ref, "Working"), "Done")
        project.is_writer(project.read_item(change.ref).author)
    project.read_log(project.list_checks("main")[0])
    pull.files[("old.py", "new.py")] = "@@ -1 +1 @@\n-a\n+b\n"
    project.read_diff(change.ref, pull.head)
    lines = (DiffLine(None, 2, ""), DiffLine(None, 3, ""))
    remark = LineComment(path="a.py", old_path="a.py", lines=lines, is_old=False, text="Remark", suggestion="")
    assert project.post_review(change.ref, pull.head, "Summary", [remark])
    project.post_in_discussion(change.ref, str(pull.reviews[0].lines[0].id), "Reply")
    repo.push(pull)
    assert project.read_push_time(project.read_item(change.ref))
    project.request_review(change.ref, "ann")
    project.create_label()
    assert project.has_label()
    connect(repo, FINE_GRAINED).list_checks("main")


def resolve(description, node):
    if "$ref" not in node:
        return node
    _, _, kind, name = node["$ref"].split("/")
    return description["components"][kind][name]


def find_unknown(description, schema, value, path=""):
    """Return the paths of the fields that the schema lacks."""
    schema = resolve(description, schema)
    if choices := schema.get("anyOf") or schema.get("oneOf") or schema.get("allOf"):
        return set.intersection(*(find_unknown(description, each, value, path) for each in choices))
    if isinstance(value, list):
        return set().union(*(find_unknown(description, schema["items"], each, path) for each in value))
    known, unknown = schema.get("properties", {}), set()
    for name, each in value.items() if isinstance(value, dict) else ():
        unknown |= (
            find_unknown(description, known[name], each, f"{path}.{name}") if name in known else {f"{path}.{name}"}
        )
    return unknown


@pytest.mark.timeout(900)
def test_requests_and_mock_responses_match_the_published_description(monkeypatch):
    forge, description, exchanges = in_process(MockForge("github"), monkeypatch), load_description(), []
    answer = forge.answer

    def record(method, url, headers, body):
        status, sent, content = answer(method, url, {**headers, "If-None-Match": None}, body)
        if (path := urlsplit(url).path).startswith("/api/v3/") and status != 403:  # Refusals are undocumented.
            exchanges.append((method, path.removeprefix("/api/v3"), forge.requests[-1][2], body, status, content))
        return status, sent, content

    forge.answer = record
    exercise(forge)
    templates = sorted(description["paths"], key=lambda each: each.count("{"))
    used = set()
    for method, path, query, body, status, content in exchanges:
        template = next(each for each in templates if re.fullmatch(re.sub(r"\{[\w-]+\}", "[^/]+", each), path))
        operation = description["paths"][template][method.lower()]
        used.add(operation["operationId"])
        parameters = [resolve(description, each) for each in operation.get("parameters", ())]
        schemas = {each["name"]: each["schema"] for each in parameters if each["in"] == "query"}
        typed = {name: int(value) if value.isdecimal() else value for name, value in query.items()}
        jsonschema_rs.validate({"properties": schemas, "additionalProperties": False}, typed)
        if body:
            schema = operation["requestBody"]["content"]["application/json"]["schema"]
            jsonschema_rs.validate({**schema, "additionalProperties": False}, body)
        response = resolve(description, operation["responses"][str(status)])
        if "content" in response:
            schema = response["content"]["application/json"]["schema"]
            assert find_unknown(description, schema, json.loads(content)) == set(), template
    assert len(used) == 25, sorted(used)


@pytest.mark.timeout(900)
def test_graphql_queries_and_mock_responses_match_the_published_schema(monkeypatch):
    forge = in_process(MockForge("github"), monkeypatch)
    repo = forge.create()
    issue, pull = repo.open(), repo.open(branch="oah/s")
    repo.edit(issue, "Edited")
    for state in ("failed", "passed", "pending"):
        repo.check(pull.head, f"job {state}", state, log="-")
        repo.check(pull.head, state, state)
    project, publisher = connect(repo), HttpForge(sign=None)
    project.list_revisions(project.read_item(ItemRef(ItemKind.ISSUE, issue.number)))
    project.summarize_pull_requests([pull.number, repo.open(branch="other").number])
    for draft in (True, False):
        publisher._set_github_draft(publisher.detect(parse_git_url(repo.url), TOKEN), TOKEN, "id", draft=draft)

    introspection = load_graphql_schema()
    schema = graphql.build_client_schema(introspection.get("data", introspection), assume_valid=True)
    bodies = [body for _, path, _, body, _ in forge.requests if path == "/api/graphql"]
    assert len(bodies) == 4
    for body in bodies:
        data = json.loads(forge.answer("POST", "/api/graphql", {"Authorization": TOKEN}, body)[2])["data"]
        # Executing a query on the mock's response validates both, and returns the response only if it has their shape.
        result = graphql.graphql_sync(
            schema,
            body["query"],
            root_value=data,
            variable_values=body["variables"],
            field_resolver=lambda source, info, **_: source[info.path.key],
            type_resolver=lambda value, *_: "User" if "login" in value else "Issue",
        )
        assert (result.errors, result.data) == (None, data)
