"""`oah run export`: write the records and results of runs to a directory."""

import json
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import click

from oah.cli.display.output import emit_json, json_option
from oah.cli.display.run_summary import print_summary, summarize_runs
from oah.cli.display.waiting import progress_bar
from oah.cli.errors import print_warning
from oah.cli.parsing.arguments import omit_unset
from oah.cli.parsing.run_filters import STATUSES, reject_empty_filters, run_filter_options
from oah.cli.server_access.connection import Connection, pass_connection
from oah.errors import Conflict, Forbidden, InvalidRequest, NotFound
from oah.files.atomic import write_atomic
lazy from oah.client import Client
lazy from oah.core import documents

_RECORD = "run.json"
_DOWNLOADS = 4


@click.command()
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path))
@run_filter_options(STATUSES)
@click.option("--session-key", "key", help="Export this key's whole conversation.")
@json_option
@pass_connection
def export(connection: Connection, /, directory: Path, *, as_json: bool, **filters: Any) -> None:
    """Write each matching run to DIRECTORY/RUN, and print a summary.

    A finished run gets run.json, and output.txt, patch.diff and transcript.jsonl if it has them. The field "omitted" in
    run.json says why a file is missing. Repeat the command to continue an export, or to add the runs that have changed.
    """
    reject_empty_filters(filters)
    client = connection.client
    runs = client.runs(**omit_unset(**filters), whole=True)  # That saves a request for each short input and output.
    if not runs:
        print_warning("no run matches the filters")
    is_limited = False
    try:
        with progress_bar("exporting") as advance, ThreadPoolExecutor(_DOWNLOADS) as pool:
            exported = pool.map(partial(_export_run, client, directory), runs, buffersize=_DOWNLOADS)
            for done, is_complete in enumerate(exported, 1):
                is_limited |= not is_complete
                advance(done, len(runs))
    except OSError as error:
        raise InvalidRequest(f"cannot write to {directory}: {error.strerror}") from error
    if is_limited:
        print_warning("the transcripts are missing, because the API key lacks the scope run")
    if as_json:
        emit_json(summarize_runs(runs))
    else:
        print_summary(summarize_runs(runs))


def _export_run(client: Client, directory: Path, listed: documents.ListedRun) -> bool:
    """Write a run's files, unless an earlier export has done so. Return False if the key may not read them all."""
    folder = directory / listed["id"]
    folder.mkdir(parents=True, exist_ok=True)
    record: dict[str, Any] = {name: value for name, value in listed.items() if name != "output"}
    if listed["input_truncated"]:
        record |= {"input": client.run(listed)["input"], "input_truncated": False}
    omitted = _find_earlier_export(folder, listed)
    if omitted is None:
        (folder / _RECORD).unlink(missing_ok=True)  # It is written last, so it marks a finished export.
        omitted = _download(client, folder, listed)
    text = json.dumps({**record, "omitted": omitted}, indent=2, ensure_ascii=False) + "\n"
    write_atomic(folder / _RECORD, text.encode(errors="backslashreplace"), durable=False)
    return not _lacks_rights(omitted)


def _download(client: Client, folder: Path, run: documents.ListedRun) -> dict[str, dict[str, str]]:
    """Write the files of a run's results, and return the error for each one that is unavailable."""
    omitted = {}
    for name, read in _FILES.items():
        try:
            if run["ended_at"] is None:
                raise Conflict(f"the run is {run['status']}", code="run_not_finished")
            write_atomic(folder / name, read(client, run), durable=False)
        except (NotFound, Conflict, Forbidden) as error:
            (folder / name).unlink(missing_ok=True)  # It may be from before a requeue.
            omitted[name] = {"code": error.code, "message": error.message}
    return omitted


def _read_patch(client: Client, run: documents.ListedRun) -> bytes:
    diff = run["session_diff"] or run["diff"]
    if diff and diff["contains_secret"]:  # Masking would break the patch.
        raise Conflict("the patch contains a secret", code="diff_contains_secret")
    return client.diff(run, whole=True)


_FILES: Mapping[str, Callable[[Client, documents.ListedRun], bytes]] = {
    "output.txt": lambda client, run: (run.get("output") or client.output(run)).encode(errors="replace"),
    "patch.diff": _read_patch,
    "transcript.jsonl": lambda client, run: client.transcript(run),
}


def _find_earlier_export(folder: Path, run: documents.ListedRun) -> dict[str, dict[str, str]] | None:
    """Return the omissions of an export that has all available files of this end of the run, if there is one."""
    with suppress(FileNotFoundError, ValueError, LookupError, TypeError):
        earlier = json.loads((folder / _RECORD).read_bytes())
        omitted: dict[str, dict[str, str]] = earlier["omitted"]
        is_whole = all(name in omitted or (folder / name).exists() for name in _FILES) and not _lacks_rights(omitted)
        if run["ended_at"] is not None and earlier["ended_at"] == run["ended_at"] and is_whole:
            return omitted
    return None


def _lacks_rights(omitted: Mapping[str, Mapping[str, str]]) -> bool:
    return any(each["code"] == "forbidden" for each in omitted.values())
