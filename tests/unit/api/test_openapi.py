"""The OpenAPI document is complete enough to generate a client from."""

import json
import re
from typing import get_args

import pytest

from oah.api.openapi.document import build_openapi
from oah.api.openapi.schemas import schema_of
from oah.bootstrap.features import list_routers
from oah.core import documents
from oah.core.model.runs.run import RunStatus
from tests.support.checks.response_checker import find_mismatches


@pytest.fixture(scope="module")
def document():
    return build_openapi(list_routers(), "1")


@pytest.fixture(scope="module")
def operations(document):
    return [operation for methods in document["paths"].values() for operation in methods.values()]


def test_operation_ids_are_unique_and_readable(operations):
    names = [operation["operationId"] for operation in operations]
    assert len(set(names)) == len(names)
    assert [name for name in names if not re.fullmatch(r"[a-z]+(_[a-z]+){1,4}", name)] == []


def test_every_success_has_a_schema(operations):
    for operation in operations:
        for status, response in operation["responses"].items():
            if status.startswith("2") and status != "204":
                assert all(content["schema"] for content in response["content"].values()), operation["operationId"]


def test_every_field_and_parameter_is_described(document, operations):
    parts = {
        f"{name}.{field}": part
        for name, schema in document["components"]["schemas"].items()
        for field, part in schema.get("properties", {}).items()
    }
    parts |= {
        f"{each['operationId']} {part['name']}": part for each in operations for part in each.get("parameters", ())
    }
    assert [name for name, part in parts.items() if not part.get("description")] == []


def test_every_reference_resolves(document):
    references = set(re.findall(r'"\$ref": "(.*?)"', json.dumps(document)))
    defined = {f"#/components/{section}/{name}" for section, names in document["components"].items() for name in names}
    assert references - defined == set()


def test_protected_routes_declare_security_and_problems(document):
    submit = document["paths"]["/v1/sessions/{session_id}/runs"]["post"]
    assert submit["security"] == [{"bearerKey": []}]
    assert {"202", "401", "404", "409", "422", "429", "503"} <= submit["responses"].keys()
    assert "security" not in document["paths"]["/healthz"]["get"]


def test_run_statuses_match_the_model():
    assert set(get_args(documents.RunStatus)) == set(RunStatus)


def test_response_checker_reports_wrong_missing_and_undeclared_fields():
    assert (
        len(
            list(
                find_mismatches(
                    schema_of(documents.Agent), b'{"workers": "two", "extra": 1, "options": [], "recommended": true}'
                )
            )
        )
        == 3
    )
