"""Report command failures as one line on stderr and an exit code.

Exit codes are a public interface: 0 success, 1 operation failed, 2 invalid usage or input, 3 not found, 4 conflict or
refused, 5 server unavailable, and 130 interrupted.
"""

import os
import re
import sys
import warnings
from collections.abc import Sequence
from enum import IntEnum
from typing import Any

import click

from oah.cli.hints import add_server_options
from oah.core.parsing.masking import mask_text
from oah.errors import (
    Conflict,
    Forbidden,
    LeaseError,
    LimitReached,
    NotFound,
    OahError,
    RequestError,
    Unauthorized,
    Unavailable,
)
lazy from oah.core import documents
lazy from oah.core.documents.results import RunReport

_DASHED_TEXT = re.compile(r"-[^\s=]*\s")
"""A text such as a Markdown list, which click takes for an option."""


class Exit(IntEnum):
    """Exit codes shared by all commands."""

    DONE = 0
    FAILED = 1
    USAGE = 2
    NOT_FOUND = 3
    REFUSED = 4
    UNAVAILABLE = 5
    INTERRUPTED = 130


_EXIT_CODES: tuple[tuple[tuple[type[OahError], ...], Exit], ...] = (
    ((NotFound,), Exit.NOT_FOUND),
    ((Conflict, Forbidden, Unauthorized, LimitReached), Exit.REFUSED),
    ((RequestError,), Exit.USAGE),
    ((Unavailable, LeaseError), Exit.UNAVAILABLE),
)


_KEY_HINT = "run `oah login URL`, set OAH_API_KEY, or set OAH_DATA_DIR to the data directory of the running `oah up`"


def exit_code(error: OahError) -> Exit:
    """Return the exit code for an error, defaulting to 1."""
    for kinds, code in _EXIT_CODES:
        if isinstance(error, kinds):
            return code
    return Exit.FAILED


def one_line(text: str) -> str:
    """Replace line breaks and control characters with spaces."""
    return "".join(c if c.isprintable() else " " for c in " ".join(text.split()))


def get_error_code(run: documents.Run) -> str | None:
    """Return the code of a run's error, if it has one."""
    error = run.get("error")
    return error["code"] if error else None


def print_run_warnings(run: RunReport) -> None:
    """Print the limits that affected a run."""
    for warning in run.get("warnings") or ():
        print_warning(warning)


def print_file_warnings(run: RunReport) -> None:
    """Print a run's warnings about lost or unsaved files on stderr."""
    for warning in run.get("file_warnings") or ():
        click.echo(add_server_options(f"warning: {one_line(warning['message'])}"), err=True)


def print_error(message: str, *, hint: str | None = None) -> None:
    """Print an error and an optional hint as one line on stderr."""
    line = f"error: {one_line(mask_text(message))}"
    if hint:
        line += f" (hint: {one_line(hint)})"
    click.echo(add_server_options(line), err=True)


def print_warning(message: object, *_location: object, **_details: object) -> None:
    """Print a warning as one line on stderr. The signature also fits `warnings.showwarning`."""
    click.echo(add_server_options(f"warning: {one_line(mask_text(str(message)))}"), err=True)


def _choose_hint(error: OahError) -> str | None:
    """Replace the API's advice about keys, which is meant for HTTP callers, unless it names a login command."""
    if isinstance(error, Unauthorized) and "`oah login" not in (error.hint or ""):
        return _KEY_HINT
    return error.hint


def _print_usage_error(error: click.ClickException, words: Sequence[str]) -> None:
    ctx = getattr(error, "ctx", None)
    hint = None if ctx is None else f"{ctx.command_path} --help"
    if isinstance(error, click.NoSuchOption) and any(_DASHED_TEXT.match(each) for each in words):
        hint = "put `--` before a text that starts with a dash, or pass a prompt with --file"
    print_error(error.format_message(), hint=hint)


class OutputClosed(Exception):
    """The process reading stdout, such as `head` or a pager, closed the pipe."""


class OneLineErrors(click.Command):
    """Mixin for top-level commands that turns exceptions into an error line and an exit code."""

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command, hiding a broken pipe from click, which would exit with 1."""
        try:
            with warnings.catch_warnings():
                warnings.showwarning = print_warning
                return super().invoke(ctx)
        except UnicodeError as error:
            raise click.ClickException("an argument, variable or file contains invalid characters") from error
        except BrokenPipeError as error:
            raise OutputClosed from error
        except OahError as error:  # It is printed after the command's context has closed.
            error.message = add_server_options(error.message)
            error.hint = error.hint and add_server_options(error.hint)
            raise

    def main(
        self,
        args: Sequence[str] | None = None,
        prog_name: str | None = None,
        complete_var: str | None = None,
        standalone_mode: bool = True,  # noqa: FBT001, FBT002  # click's signature
        windows_expand_args: bool = True,  # noqa: FBT001, FBT002
        **extra: Any,
    ) -> Any:
        """Run the command, and call `sys.exit` if `standalone_mode` is true."""
        if not standalone_mode:
            return super().main(args, prog_name, complete_var, standalone_mode=False, **extra)
        sys.exit(self._run_handling_errors(args, prog_name, complete_var, **extra))

    def _run_handling_errors(
        self, args: Sequence[str] | None, prog_name: str | None, complete_var: str | None, **extra: Any
    ) -> int:
        try:
            result = super().main(args, prog_name, complete_var, standalone_mode=False, **extra)
            sys.stdout.flush()
        except click.exceptions.NoArgsIsHelpError as error:
            click.echo(error.format_message(), err=True)
            return Exit.USAGE
        except click.ClickException as error:
            _print_usage_error(error, sys.argv[1:] if args is None else args)
            return Exit.USAGE
        except OahError as error:
            print_error(error.message, hint=_choose_hint(error))
            return exit_code(error)
        except click.Abort, KeyboardInterrupt:
            return Exit.INTERRUPTED
        except BrokenPipeError, OutputClosed:
            # Avoid a second error when the interpreter flushes stdout at exit.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            return Exit.DONE
        except OSError as error:
            print_error(str(error))
            return Exit.FAILED
        return result if isinstance(result, int) else Exit.DONE


def print_start_files(files: str | None) -> None:
    """Say which files a requeued run starts from. `files` is the API's description, if it gave one."""
    usual = "its session's current files, which may include part of its earlier attempt"
    click.echo(f"the run starts from {files}" if files else f"each run starts from {usual}", err=True)
