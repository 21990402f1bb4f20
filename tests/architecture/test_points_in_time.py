"""No option, query parameter or field that takes a point in time accepts a bare number."""

from datetime import UTC, datetime
from typing import Annotated, get_args

import click
import pytest
from pydantic import BaseModel, TypeAdapter

from oah.bootstrap.features import list_routers
from oah.cli.main import oah
from oah.cli.parsing.arguments import FUTURE_TIME
from oah.core.parsing.values import parse_timestamp

NUMBERS = ["20270109", "0900", "1799452800", "0", "90.5", "1e3", "in 90", "90 ago"]
DATE = "2027-01-09T00:00:00Z"


def list_options(command, path="oah"):
    if isinstance(command, click.Group):
        for name in command.list_commands(None):
            yield from list_options(command.get_command(None, name), f"{path} {name}")
    for option in command.params:
        try:
            converted = option.type.convert(DATE, option, None)
        except click.BadParameter:
            continue
        if hasattr(converted, "isoformat"):
            yield f"{path} {option.opts[0]}", option


def list_fields(name, field, seen):
    """Yield the field if its schema has a date, and else those of the models that it contains."""
    pending, models = [field.annotation], set()
    while pending:
        each = pending.pop()
        pending += get_args(each)
        if isinstance(each, type) and issubclass(each, BaseModel):
            models.add(each)
    for model in models - seen:
        seen.add(model)
        for inner, inner_field in model.model_fields.items():
            yield from list_fields(f"{model.__name__}.{inner}", inner_field, seen)
    if not models:
        adapter = TypeAdapter(Annotated[field.annotation, None, *field.metadata])
        if "'format': 'date" in str(adapter.json_schema()):
            yield name, adapter


def list_request_fields():
    seen = set()
    for route in (route for router in list_routers() for route in router.routes):
        pending = [route.dependant]
        while pending:
            dependant = pending.pop()
            pending += dependant.dependencies
            for each in (*dependant.query_params, *dependant.header_params, *dependant.body_params):
                yield from list_fields(f"{route.path} {each.name}", each.field_info, seen)


def accepts(read, value):
    try:
        read(value)
    except ValueError, click.BadParameter:
        return False
    return True


@pytest.mark.parametrize("number", NUMBERS)
def test_no_option_takes_a_number(number):
    options = dict(list_options(oah))
    assert {"oah requeue --since", "oah run submit --at", "oah usage --until"} <= options.keys()
    assert [name for name, each in options.items() if accepts(lambda x, each=each: each.type(x), number)] == []


def test_no_field_of_a_request_takes_a_number():
    def read(adapter, value):
        if isinstance(parsed := adapter.validate_python(value), str):  # A filter's service reads such a text.
            parse_timestamp(parsed, now=datetime.now(UTC), zone=UTC)

    fields = dict(list_request_fields())
    assert {"/runs created_after", "/audit since"} <= {name.removeprefix("/v1") for name in fields}
    assert any(name.endswith(".run_at") for name in fields)
    for name, adapter in fields.items():
        read(adapter, DATE)
        values = (*NUMBERS, 0, 20270109, 1799452800, 1799452800.5)
        assert [each for each in values if accepts(lambda x, adapter=adapter: read(adapter, x), each)] == [], name


@pytest.mark.parametrize(
    ("text", "warns"), [("2020-01-09 09:00", True), ("today", True), ("now", False), ("2h", False)]
)
def test_past_start_is_accepted_with_a_warning(text, warns, capsys):
    assert isinstance(FUTURE_TIME(text), datetime)
    assert ("has already passed" in capsys.readouterr().err) == warns
