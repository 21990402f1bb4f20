"""Build the shell script for a repository's setup, check or hooks, and read the failures that it reports.

`set -e` ignores a failure before `&&` or after `!`, so the script also tests the status after its lines. Only a shell
can tell which lines end a command, and which lie in a quote, a here-document or a continued command. The script
therefore asks `sh -n` where a test fits, inserts the tests, and evaluates the result in one shell.
"""

import re
import shlex
from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import Literal

type _Action = Literal["none", "report", "fail"]
"""The effect of a line that ends with a failure."""

_BASH_LINE = re.compile(r"#![ \t]*(?:\S*/env[ \t]+(?:-S[ \t]*)?)?(?:\S*/)?bash(?P<options>[ \t][^\n]*)?(?=\n|$)")
_SET_OPTIONS = re.compile(r"(?<!\S)-(?:[aeEfuvx]*o \w+|[aeEfuvx]+)(?!\S)")
_REPORT = re.compile(r"^oah: line (\d{1,9}) ended with status (\d+)\r?$", re.MULTILINE)
_EXIT_WITH_SUCCESS = re.compile(r"\bexec +[^\s\d<>&]|\bexit +0\b|(?<!\|\| )\bexit\b(?! +[1-9])")
_ALL_ENTRIES_RAN = "oah: all entries ran"
LEFT_RUNNING = "oah: left running: "
"""Starts a line of a setup's output that names a process."""
_PROCESS = re.compile(rf"^{LEFT_RUNNING}([^\r\n]{{1,32}})", re.MULTILINE)
_MAX_WARNINGS = 5
_MAX_QUOTED_CHARACTERS = 200

# `__oah_plan ACTIONS LINE...` prints the lines, each after the test of the line before it, which keeps their numbers.
# `open` has the lines since the last complete command. Inside a loop or an `if`, a line gets a test if it is a whole
# command, and if it is not mere text, after which even `| |` would parse. That test leaves the decision to `set -e`,
# so a condition may still be false. For a syntax error inside `[[ ]]`, `bash -n` exits with 0.
_FUNCTIONS = r"""
__oah_report() { [ "$1" = 0 ] || printf '\noah: line %s ended with status %s\n' "$2" "$1" >&2; return "$1"; }
__oah_parses() {
  if [ -z "${BASH_VERSION-}" ]; then printf '%s\n' "$@" | command -p sh -n 2>/dev/null; return; fi
  errors=$(printf '%s\n' "$@" | LC_ALL=C "$BASH" -O extglob -n 2>&1) || return
  case $errors in *syntax* | *expected*) return 1; esac
}
__oah_plan() {
  actions=$1 script= open= test= number=0 newline='
'
  shift
  for action in $actions; do
    line=$1 number=$((number + 1))
    shift
    script=$script$test$line$newline open=$open$line$newline test=
    if [ "$action" = none ]; then continue; fi
    if __oah_parses "{ $open}"; then
      open= test="__oah_report \$? $number; "
      if [ "$action" = report ]; then test="__oah_report \$? $number && :; "; fi
    elif [ "$action" = fail ] && __oah_parses "{ $line" "}" && ! __oah_parses "$open| |" "$@" &&
      __oah_parses "$open(exit \$?); :" "$@"; then
      test='(exit $?); '
    fi
  done
  printf %s "$script"
}
"""


def start_script(command: str, body: str) -> str:
    """Return the input with which the `exec` profile runs `body` in the shell that `command` asks for."""
    interpreter = "#!/usr/bin/env bash\n" if _BASH_LINE.match(command) else ""
    return f"{interpreter}exec </dev/null; set -e\n{body}"


def guard_lines(command: str, entries: Sequence[str] = ()) -> str:
    """Return shell code that runs a command, and reports each of its lines that ends with a failure.

    `entries` is the list from which the command was joined, if each entry must pass.
    """
    lines = command.split("\n")
    if bash := _BASH_LINE.match(command):
        options = _SET_OPTIONS.findall(bash["options"] or "")
        lines[0] = f"set {' '.join(options)}" if options else lines[0]
    actions = _choose_actions(lines, entries)
    script = "\n".join(lines)
    if set(actions) != {"none"}:
        arguments = shlex.join((" ".join(actions), *lines))
        script = f'{_FUNCTIONS}__oah_script=$(__oah_plan {arguments})\neval "$__oah_script"'
    if _may_end_early(entries):
        script += f'\n__oah_status=$?; echo {_ALL_ENTRIES_RAN} >&2; exit "$__oah_status"'
    return script


def describe_skipped_entries(entries: Sequence[str], output: str) -> list[str]:
    """Return a warning if a check has passed without reaching the end of its list."""
    if not _may_end_early(entries) or _ALL_ENTRIES_RAN in output:
        return []
    return ["the check passed without running all its entries, because one ended the shell with `exit` or `exec`"]


def describe_ignored_failures(step: str, command: str, output: str) -> list[str]:
    """Return a warning for each line that has failed in a command that passed."""
    lines = dict(enumerate(command.split("\n"), 1))
    failures = {int(number): status for number, status in _REPORT.findall(output) if int(number) in lines}
    return [
        f"the {step} continued although its line {number} ended with status {status}:"
        f" `{lines[number].strip()[:_MAX_QUOTED_CHARACTERS]}`; add `|| exit` to stop there, or `|| true` to allow it"
        for number, status in list(failures.items())[:_MAX_WARNINGS]
    ]


def describe_ended_processes(output: str) -> list[str]:
    """Return a warning if a setup has left processes running."""
    if not (names := sorted(set(_PROCESS.findall(output)))[:_MAX_WARNINGS]):
        return []
    remedy = "let the check and the agent start a server when they need it"
    return [f"OAH ended the processes that the setup left running: {', '.join(names)}; {remedy}"]


def _may_end_early(entries: Sequence[str]) -> bool:
    """Return whether an entry of a check may end the shell with success before the last entry has run.

    The result is false if the last entry may exit with success too, because that would look the same.
    """
    exits = [_EXIT_WITH_SUCCESS.search(each) is not None for each in entries]
    return any(exits) and not exits[-1]


def _choose_actions(lines: Sequence[str], entries: Sequence[str]) -> list[_Action]:
    """Return, for each line of a command, whether its failure ends the script, is only reported or is not tested.

    The last line needs no test, because its exit status is the script's.
    """
    starts = set(accumulate(each.count("\n") + 1 for each in entries))
    code = [index for index, line in enumerate(lines) if line.strip() and not line.lstrip().startswith("#")]
    actions: list[_Action] = ["none"] * len(lines)
    for index, following in pairwise(code):
        if "PIPESTATUS" in lines[following]:  # A test would overwrite it.
            continue
        if not starts.isdisjoint(range(index + 1, following + 1)):
            actions[index] = "fail"
        elif "$?" not in lines[following]:
            actions[index] = "report"
    return actions
