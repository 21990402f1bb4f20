"""The file commands of `oah session`."""

from __future__ import annotations

import os
import posixpath
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from oah.cli.display.output import emit_json, field, format_cell, json_option, print_list
from oah.cli.server_access.connection import Connection, pass_connection
from oah.cli.server_access.needs import Need, needs
from oah.core.model.storage.session_file import normalize_path
from oah.errors import Conflict, InvalidRequest, NotFound

if TYPE_CHECKING:
    from oah.client import Client

_COLUMNS = (("NAME", field("name")), ("TYPE", field("type")), ("SIZE", field("size")), ("PENDING", field("pending")))


@click.command()
@click.argument("session_id", metavar="SESSION")
@click.argument("path", default="")
@json_option
@needs(Need.SESSION_WORKER)
@pass_connection
def files(connection: Connection, /, session_id: str, path: str, *, as_json: bool) -> None:
    """List a session's directory."""
    print_list(connection.client.files(session_id, path), _COLUMNS, as_json=as_json)


@click.command()
@click.argument("session_id", metavar="SESSION")
@click.argument("source", type=click.Path(exists=True, allow_dash=True, path_type=Path))
@click.argument("path", default="")
@json_option
@pass_connection
def upload(connection: Connection, /, session_id: str, source: Path, path: str, *, as_json: bool) -> None:
    """Upload a file or directory to a session.

    PATH is the destination, relative to the session's directory. If it is left out or ends with a slash, SOURCE keeps
    its name. Use - as SOURCE for standard input. Pending files are written before the session's next run.
    """
    client, keep_name = connection.client, path in ("", ".") or path.endswith("/")
    if str(source) == "-":
        if keep_name:
            raise click.UsageError("standard input needs a PATH with a file name")
        uploaded = [client.upload_file(session_id, path, sys.stdin.buffer.read())]
    else:
        with _local_errors():
            uploaded = [
                client.upload_file(session_id, name, file.read_bytes(), executable=os.access(file, os.X_OK))
                for file, name in _walk(
                    source, posixpath.join(path, source.name) if keep_name else path, connection.settings.data_dir
                )
            ]
    print_list(uploaded, _COLUMNS, as_json=as_json)


def _walk(source: Path, destination: str, data_dir: Path) -> Iterator[tuple[Path, str]]:
    if not source.is_dir():
        yield source, destination
        return
    for child in sorted(source.iterdir()):
        if child.is_symlink() or not (child.is_file() or child.is_dir()) or child.resolve() == data_dir.resolve():
            click.echo(format_cell(f"skipped {child}: a link, a special file or OAH's data directory"), err=True)
        else:
            yield from _walk(child, posixpath.join(destination, child.name), data_dir)


@click.command()
@click.argument("session_id", metavar="SESSION")
@click.argument("path")
@click.argument("target", default=".", type=click.Path(allow_dash=True))
@click.option("--force", is_flag=True, help="Overwrite local files.")
@needs(Need.SESSION_WORKER)
@pass_connection
def download(connection: Connection, /, session_id: str, path: str, target: str, *, force: bool) -> None:
    """Download a file or directory from a session.

    TARGET is a local path, by default the current directory, or - for standard output.
    """
    client, path = connection.client, normalize_path(path, allow_root=True)
    if target == "-":
        click.echo(client.download_file(session_id, path), nl=False)
        return
    into_directory = target.endswith("/") or os.path.isdir(target)
    root = Path(target, posixpath.basename(path) if into_directory else "")
    with _local_errors():
        for remote in _list_files(client, session_id, path):
            local = root / Path(remote).relative_to(path)
            content = client.download_file(session_id, remote)
            if os.path.lexists(local) and not force:
                raise Conflict(f"{local} already exists", hint="pass --force to overwrite it")
            local.parent.mkdir(parents=True, exist_ok=True)
            local.write_bytes(content)
            click.echo(format_cell(str(local)))


def _list_files(client: Client, session_id: str, path: str) -> Iterator[str]:
    """Yield the regular files below a directory, or the path itself if it is not one."""
    try:
        entries = client.files(session_id, path)
    except (Conflict, NotFound):
        if not path:
            raise
        yield path  # The download reports any problem.
        return
    for entry in entries:
        child = normalize_path(posixpath.join(path, entry["name"]))
        if entry["type"] == "directory":
            yield from _list_files(client, session_id, child)
        elif entry["type"] == "file":
            yield child
        else:
            click.echo(format_cell(f"skipped {child}: not a regular file"), err=True)


@click.command("discard-uploads")
@click.argument("session_id", metavar="SESSION")
@json_option
@pass_connection
def discard_uploads(connection: Connection, /, session_id: str, *, as_json: bool) -> None:
    """Discard a session's pending uploads."""
    result = connection.client.discard_uploads(session_id)
    if as_json:
        emit_json(result)
    else:
        click.echo(f"{result['discarded']} discarded")


@contextmanager
def _local_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise InvalidRequest(f"cannot access {error.filename or 'the local file'}: {error.strerror}") from error
