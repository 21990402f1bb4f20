"""Test that the validation errors of a request body are bounded and complete."""

import pytest
from pydantic import ValidationError

from oah.api.schemas.message_requests import MessageBody
from oah.api.schemas.requests import BatchBody, SessionBody

MANY = dict.fromkeys(map(str, range(500)), 0)


@pytest.mark.parametrize(
    ("model", "document", "errors"),
    [
        (SessionBody, {**MANY, "agent": "shell"}, 20),
        (SessionBody, {"agent": "shell", "labels": MANY}, 20),
        (SessionBody, {"agent": "shell", "env": {"A": {**MANY, "secret": "a"}}}, 20),
        (SessionBody, {"agent": "shell", "mcp_servers": {"a": {"command": "a", "args": [0] * 500}}}, 20),
        (MessageBody, {"headers": {"a": [0] * 500}}, 20),
        (BatchBody, {"items": [0] * 500}, 20),
    ],
)
def test_validation_stops_early(model, document, errors):
    with pytest.raises(ValidationError) as refused:
        model.model_validate(document)
    assert refused.value.error_count() == errors


@pytest.mark.parametrize(
    ("model", "document", "locations"),
    [
        (SessionBody, {"agent": "shell", "labels": {"a": 1, "b": "", "c": 2}}, ["labels.a", "labels.c"]),
        (BatchBody, {"items": [0, {}, 0, {}, {}, 0]}, ["items.0", "items.2", "items.5"]),
        (
            MessageBody,
            {"headers": {"a": [0, "", 0]}},
            ["headers.a.str", "headers.a.list[str].0", "headers.a.list[str].2"],
        ),
    ],
)
def test_each_invalid_item_is_listed(model, document, locations):
    with pytest.raises(ValidationError) as refused:
        model.model_validate(document)
    assert [".".join(map(str, each["loc"])) for each in refused.value.errors()] == locations
