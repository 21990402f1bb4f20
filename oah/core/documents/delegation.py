"""Response documents for delegation."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from oah.core.documents.results import Usage


class Child(TypedDict):
    """A session to which a lead has delegated."""

    name: Annotated[str, "The lead's name for the child."]
    session_id: Annotated[str, "ID of the child's session."]
    agent: Annotated[str, "Name of the agent profile."]
    state: Annotated[str, "`working`, `asking` a person, `waiting` for a message, or `idle`."]
    run_id: Annotated[str | None, "Its active run, or else its latest."]
    run_status: Annotated[str | None, "Status of that run."]
    changed_files: Annotated[int | None, "Number of files that it has changed, as of its last finished run."]
    unapplied: Annotated[bool, "Whether the lead lacks some of that change."]
    usage: Annotated[Usage, "Total usage of the child's runs."]


class McpResponse(TypedDict):
    """A JSON-RPC response of the Model Context Protocol."""

    jsonrpc: Annotated[Literal["2.0"], "Version of JSON-RPC."]
    id: Annotated[Any, "ID of the request."]
    result: NotRequired[Annotated[dict[str, Any], "The method's result."]]
    error: NotRequired[Annotated[dict[str, Any], "The `code` and `message` of a protocol error."]]
