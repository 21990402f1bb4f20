"""Ask a model for JSON that satisfies a schema, and validate its reply."""

import json
from typing import Any, NamedTuple, NoReturn

lazy import jsonschema_rs

_MAX_ERROR_CHARACTERS = 500


class Findings(NamedTuple):
    """The result of compiling a schema and validating a reply against it.

    `error` is the first fault. `format_error` is the first fault when the `format` keyword is validated too.
    """

    error: str | None = None
    format_error: str | None = None


def compile_schema(schema: dict[str, Any], *, validate_formats: bool | None = None) -> jsonschema_rs.Validator:
    """Compile an untrusted schema: patterns run in linear time, and nothing is fetched. Raises ValueError.

    Compiling has no bound, so a shared process may pass only a schema for which `is_plain` is true.

    By default, the schema's draft decides whether `format` is validated. The current draft does not.
    """
    try:
        return jsonschema_rs.validator_for(
            schema,
            validate_formats=validate_formats,
            retriever=_refuse_fetch,
            pattern_options=jsonschema_rs.RegexOptions(),
        )
    except (ValueError, jsonschema_rs.ReferencingError) as error:
        reason = str(error).partition("\n")[0][:_MAX_ERROR_CHARACTERS]
        if path := "/".join(map(str, getattr(error, "instance_path", ()))):
            reason = f"at /{path[-_MAX_ERROR_CHARACTERS:]}: {reason}"
        raise ValueError(f"not a valid JSON Schema: {reason}") from None


def _refuse_fetch(uri: str) -> NoReturn:
    raise ValueError("only references within the schema are supported")


def format_instruction(schema: dict[str, Any]) -> str:
    """Return the text to append to the prompt."""
    return (
        "When you have finished, reply with only a JSON value that satisfies this JSON Schema, without other text:\n"
        + json.dumps(schema, ensure_ascii=False)
    )


def extract_json(reply: str) -> str:
    """Return the reply's JSON, without a code fence or sentences around it. Raises ValueError with the reason."""
    return json.dumps(_find_value(reply.strip()), ensure_ascii=False, allow_nan=False).encode().decode()


def evaluate(schema: dict[str, Any], text: str | None) -> Findings:
    """Compile a schema, and validate a JSON text if there is one. Only a disposable process may call this."""
    try:
        validator = compile_schema(schema)
        if text is None:
            return Findings()
        value = json.loads(text)
        error = _find_error(validator, value)
    except ValueError as invalid:
        return Findings(str(invalid))
    if '"format"' not in json.dumps(schema):
        return Findings(error)
    try:
        return Findings(error, _find_error(compile_schema(schema, validate_formats=True), value))
    except ValueError:
        return Findings(error)


def _find_error(validator: jsonschema_rs.Validator, value: Any) -> str | None:
    try:
        validator.validate(value)  # `iter_errors` would collect every error before it returns the first.
    except jsonschema_rs.ValidationError as error:
        path = "/".join(map(str, error.instance_path))
        return f"at /{path}: {error.message[-_MAX_ERROR_CHARACTERS:]}"
    return None


def _find_value(reply: str) -> Any:
    """Return the JSON value in an agent's reply, or raise ValueError.

    The value must be the whole reply, its last code block, or the end of the reply from the start of a line. JSON
    within a sentence is ignored, because it may be an example in a report of failure.
    """
    blocks = f"\n{reply}".split("\n```")
    fenced = blocks[-2].partition("\n")[2] if len(blocks) > 2 else ""
    starts = [index for opening in ("\n{", "\n[") if (index := reply.find(opening)) >= 0]
    for candidate in (reply, fenced, reply[min(starts, default=0) :]):
        try:
            return json.loads(candidate)
        except ValueError, RecursionError:
            continue
    raise ValueError("it is not JSON")
