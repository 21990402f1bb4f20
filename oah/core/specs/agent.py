"""The nested fields of the options that configure a coding agent."""

import base64
from typing import Annotated, Literal, Self

from pydantic import Field, field_validator, model_validator

from oah.core.specs.base import Body

ServerName = Annotated[str, Field(pattern=r"^[A-Za-z0-9_-]{1,64}$")]
_VariableName = Annotated[str, Field(pattern=r"^[A-Za-z_][A-Za-z0-9_]*$")]


class McpServerBody(Body):
    """An MCP server. `${NAME}` stands for a variable or secret in the session's `env`."""

    type: Literal["stdio", "http", "sse"] | None = Field(
        default=None, description="Transport. Implied by the other fields, except for `sse`."
    )
    command: str | None = Field(default=None, min_length=1, description="Program to start on the worker.")
    args: list[str] = Field(default=[], description="Arguments of the program.")
    env: dict[_VariableName, str] = Field(default={}, description="Environment variables of the program.")
    url: str | None = Field(default=None, pattern=r"^(https?://|\$\{)", description="Address of an HTTP server.")
    headers: dict[str, str] = Field(default={}, description="HTTP headers to send.")

    @model_validator(mode="after")
    def _require_one_transport(self) -> Self:
        stdio = self.command or self.args or self.env or self.type == "stdio"
        http = self.url or self.headers or self.type in ("http", "sse")
        if (stdio and http) or not (self.command or self.url):
            raise ValueError("set either command (with args and env) or url (with headers)")
        return self


class AttachmentBody(Body):
    """A file for the agent to consider with the input."""

    name: str = Field(max_length=1024, description="File name. Without `data`, a path in the working directory.")
    data: str | None = Field(default=None, description="Content in base64.")
    sha256: str | None = Field(
        default=None, pattern=r"^[0-9a-f]{64}$", description="Expected SHA-256 of the content, in hexadecimal."
    )

    @field_validator("name")
    @classmethod
    def _check_name(cls, name: str) -> str:
        if {"", ".", ".."} & set(name.split("/")):
            raise ValueError("expected a relative path without '.' or '..'")
        return name

    @field_validator("data")
    @classmethod
    def _check_data(cls, data: str | None) -> str | None:
        try:
            base64.b64decode("".join((data or "").split()), validate=True)
        except ValueError:
            raise ValueError("expected base64") from None
        return data
