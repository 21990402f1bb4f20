"""Submit the lines of a batch in few requests, with IDs in place of names."""

import re
from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import suppress
from heapq import merge
from operator import itemgetter
from typing import Any, cast

from oah.cli.display.waiting import progress_bar
from oah.cli.parsing.arguments import omit_unset
from oah.cli.parsing.batch_file import Entry
from oah.errors import InvalidRequest, NotFound, OahError, PayloadTooLarge, RequestError
lazy from oah.client import Client, SubmitItem

_CHUNK_RUNS = 200


class BatchSubmission:
    """One submission of a file. Raises `NotFound` at once if a line names an unknown session."""

    def __init__(self, client: Client, entries: Sequence[Entry]) -> None:
        self._client = client
        self._entries = entries
        self._named: dict[str, Mapping[str, Any]] = {}
        self._disposable: set[str] = set()
        self._full_ids: dict[str, str] = {}
        names: set[str] = set()
        for line, request in entries:  # A batch request needs full IDs, and the file may have short ones.
            session = request["session_id"]
            if _is_short_id(session) and session not in names and session not in self._full_ids:
                self._full_ids[session] = _find_session(client, session, line)
            names.add(request.get("name", ""))

    def submit(self) -> Iterator[dict[str, Any]]:
        """Yield each line's receipt or error, in order. A line that names a refused line is refused too."""
        first = self._entries[0][1]
        if all(request["session_id"] == first["session_id"] for _, request in self._entries):
            self._resolve(first)  # A refusal would apply to every line, so it ends the command.
        done = 0
        with progress_bar("submitting") as advance:
            for chunk in _split_into_chunks(self._entries):
                advance(done, len(self._entries))
                yield from self._submit(chunk)
                done += len(chunk)

    def _submit(self, chunk: Sequence[Entry]) -> Iterator[dict[str, Any]]:
        names = [request.pop("name", None) for _, request in chunk]
        valid: list[tuple[int, dict[str, Any]]] = []
        refused: list[tuple[int, dict[str, Any]]] = []
        for index, (_, request) in enumerate(chunk):
            try:
                self._resolve(request)
                valid.append((index, request))
            except RequestError as error:
                refused.append((index, _describe_refusal(error)))
        results = _submit_chunk(self._client, valid, self._disposable) if valid else ()
        for index, result in merge(results, refused, key=itemgetter(0)):
            if (name := names[index]) is not None:
                self._named[name] = result
            yield {"line": chunk[index][0], **result}

    def _resolve(self, request: dict[str, Any]) -> None:
        """Replace a request's names, its short ID, or the fields of its new session, with full IDs.

        A new session is disposable, unless an idempotency key lets a repeated batch use it again.
        """
        if "after" in request:
            request["after"] = [self._find_id(each, "id") for each in request["after"]]
        session = request["session_id"]
        if isinstance(session, dict):
            key = omit_unset(idempotency_key=request.get("idempotency_key"))
            request["session_id"] = self._client.create_session(**session, **key)["id"]
            if not key:
                self._disposable.add(request["session_id"])
        elif isinstance(session, str):
            request["session_id"] = self._find_id(session, "session_id")
            self._disposable.discard(request["session_id"])

    def _find_id(self, name: str, field: str) -> str:
        if name not in self._named:
            return self._full_ids.get(name, name)
        if "id" not in self._named[name]:
            raise InvalidRequest(f"it needs the line {name!r}, which was refused")
        return str(self._named[name][field])


def _find_session(client: Client, short_id: str, line: int) -> str:
    try:
        return client.session(short_id.strip())["id"]
    except NotFound as error:
        message = f"line {line}: {short_id[:80]!r} is neither a session nor an earlier line's name"
        raise NotFound(message, hint=error.hint) from None


def _split_into_chunks(entries: Sequence[Entry]) -> Iterator[list[Entry]]:
    """Group the lines so that none names a line of its own group, which has no ID yet."""
    chunk: list[Entry] = []
    names: set[str] = set()
    for line, request in entries:
        if len(chunk) == _CHUNK_RUNS or not names.isdisjoint([*request.get("after", ()), str(request["session_id"])]):
            yield chunk
            chunk = []
            names = set()
        chunk.append((line, request))
        if "name" in request:
            names.add(request["name"])
    yield chunk


def _describe_refusal(error: RequestError) -> dict[str, Any]:
    return {"error": omit_unset(code=error.code, detail=error.message, hint=error.hint)}


def _is_short_id(value: object) -> bool:
    return isinstance(value, str) and not re.fullmatch(r"ses_\w{26}", value)


def _submit_chunk(client: Client, chunk: Sequence[Entry], disposable: Container[str]) -> Iterator[Entry]:
    """Submit numbered runs in order, splitting the request until it fits the server's limits.

    The session of a refused run is closed if it is `disposable`.
    """
    results: Sequence[Mapping[str, object]]
    try:
        results = client.submit_many([cast("SubmitItem", request) for _, request in chunk])
    except PayloadTooLarge as error:
        if middle := len(chunk) // 2:
            yield from _submit_chunk(client, chunk[:middle], disposable)
            yield from _submit_chunk(client, chunk[middle:], disposable)
            return
        results = [_describe_refusal(error)]
    for (index, request), result in zip(chunk, results, strict=True):
        if "id" not in result and str(request["session_id"]) in disposable:
            with suppress(OahError):  # The remaining results must still be reported.
                client.close_session(request["session_id"])
        yield index, dict(result)
