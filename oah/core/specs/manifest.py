"""The tables in the file of `oah apply` that differ from the API's requests."""

from collections.abc import Mapping
from typing import Any, get_args

from pydantic import BaseModel, Field, field_validator

from oah.core.parsing.toml_file import TomlFile
from oah.core.specs.base import Body, Number
from oah.core.specs.repository import SecretName
from oah.core.specs.workspace import BudgetBody, PersonBudgetBody, WorkspaceChanges

REMEDY = "the fields are those of the HTTP API"


class WorkspaceTable(WorkspaceChanges):
    """The table `[workspace]`."""

    budget: BudgetBody | None = None
    person_budget: PersonBudgetBody | None = None


class WebhookTable(Body):
    """A table `[webhooks.NAME]`. Its `secret` is a name, because a generated one would have to be printed."""

    url: str
    secret: SecretName
    events: list[str] | None = Field(default=None, max_length=50)
    description: str | None = Field(default=None, max_length=2_000)
    timeout_seconds: Number | None = None
    include_reply: bool = False
    active: bool = True

    @field_validator("secret", mode="before")
    @classmethod
    def _refuse_value(cls, secret: object) -> object:
        if isinstance(secret, str) and secret.startswith("whsec_"):
            raise ValueError("expected a secret's name and not its value; store the value with `oah secret set NAME`")
        return secret


def refuse_unknown_removals(
    file: TomlFile, path: tuple[str, ...], spec: type[BaseModel], removed: Mapping[str, Any]
) -> None:
    """Refuse a misspelt field that is set to `false`, which the specification never sees."""
    fields = {field.alias or name: field.annotation for name, field in spec.model_fields.items()}
    for name, value in removed.items():
        if name not in fields:
            raise file.refuse((*path, name), f"unknown field {name[:80]}", REMEDY)
        for part in (fields[name], *get_args(fields[name])):
            if value and isinstance(part, type) and issubclass(part, BaseModel):
                refuse_unknown_removals(file, (*path, name), part, value)
