"""Keep a repository's variables in the session's temporary directory, which no snapshot contains.

The agent controls that directory, so all access runs as the agents' user and in their sandbox.
"""

import os
import shlex
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from oah.adapters.homes.layout import resolve_path
from oah.core.policy.repositories.commands import LEFT_RUNNING
from oah.core.policy.repositories.variables import format_exports
from oah.files.short_paths import shorten_tmpdir
from oah.ports.homes import PreparedHome

SUPPORT_DIRECTORY = ".oah"
_SCRIPT_VARIABLE = "OAH_VARIABLES_FILE"
_MAX_DUMP_BYTES = 1_000_000
_WRITE = f'mkdir -p {SUPPORT_DIRECTORY} && cd {SUPPORT_DIRECTORY} && umask 077 && cat > "$1.new" && mv "$1.new" "$1"'
_RECORDING = """\
__oah_dump() {{ (umask 077; command -p env -0 > {directory}/"$1"); }}
mkdir -p {directory}; __oah_dump before; trap '__oah_dump after; __oah_list_processes' EXIT
command -v source >/dev/null || source() {{ . "$@"; }}
{command}

__oah_status=$?; __oah_dump after; exit "$__oah_status"
"""
"""Shell code that records the environment variables before and after a command.

It records the later ones both in a trap and on its last line, because the command may replace the trap or exit early.
"""
_LIST_PROCESSES = f"""\
__oah_list_processes() (
  set +eux; unset IFS
  tag=$(command -p grep '^Max file locks  *[0-9]' /proc/self/limits) || exit 0
  read -r pid _ < /proc/self/stat; own=
  while read -r stat < "/proc/$pid/stat"; do own="$own $pid "; set -- ${{stat##*) }}; pid=$2; done
  for file in $(set +f; command -p grep -lsxF "$tag" /proc/[0-9]*/limits); do
    pid=${{file#/proc/}}; pid=${{pid%/*}}
    case $own in *" $pid "*) continue; esac
    read -r stat < "/proc/$pid/stat" || continue
    name=${{stat#*(}}
    case ${{stat##*) }} in [ZX]*) ;; *) printf '\\n{LEFT_RUNNING}%s\\n' "${{name%)*}}"; esac
  done
  exit 0
) 2>/dev/null
trap __oah_list_processes EXIT"""
"""Shell code that lists the processes which a command leaves running.

The PTY host tags a command's processes with a limit on file locks, which a daemon keeps. The shell's ancestors have
that tag too, so they are skipped.
"""
_BASH_HOOK = f"""\
if [ -n "${{BASH_EXECUTION_STRING-}}" ] && [ -z "${{OAH_VARIABLES_SET-}}" ]; then
  export OAH_VARIABLES_SET=1; . "${_SCRIPT_VARIABLE}"
fi
"""
"""Shell code that loads the repository's variables in the shells that an agent starts.

It applies to `bash -c`, so not to a wrapper that starts the agent program. Nested shells keep their parent's values.
"""
_LOGIN_HOOK = f'[ -z "${{{_SCRIPT_VARIABLE}-}}" ] || {{ export OAH_VARIABLES_SET=1; . "${_SCRIPT_VARIABLE}"; }}'
_ADD_LOGIN_HOOK = """\
for file in "$HOME/.profile" "$HOME/.zprofile"; do
  grep -qsFx -- "$1" "$file" || printf '\\n%s\\n' "$1" >> "$file" || exit
done"""
_FIND_PROGRAM = 'cd "$1" 2>/dev/null; for PATH in "$3" "$4"; do echo "=$(command -v "$2")"; done'


@dataclass(frozen=True, slots=True, kw_only=True)
class VariableFiles:
    """Passes environment variables to and from a session's shells through files. Implements `SessionShell`.

    `run` runs a script in the temporary directory, and `run_in_clone` in the clone.
    """

    place: PreparedHome
    tmp: str
    search_path: str
    run: Callable[..., str]
    run_in_clone: Callable[..., str]

    @property
    def base_variables(self) -> dict[str, str]:
        return {"PATH": self.search_path, "HOME": self.place.home, "TMPDIR": self.tmp, "OAH_CHECKOUT": self.place.cwd}

    @property
    def own_paths(self) -> dict[str, str]:
        paths = {path: name for name, path in self.base_variables.items() if name != "PATH"}
        paths[shorten_tmpdir(self.tmp)] = "TMPDIR"
        return {str(resolve_path(path)): name for path, name in paths.items()} | paths

    def load_command(self, variables: Mapping[str, str]) -> str:
        """Return a command that sets the variables. A command line would show their values to other users."""
        return f". {shlex.quote(self._write('command.sh', format_exports(variables)))}"

    def report_processes(self, command: str) -> str:
        return f"{_LIST_PROCESSES}\n{command}"

    def record_variables(self, command: str) -> str:
        return _RECORDING.format(directory=shlex.quote(f"{self.tmp}/{SUPPORT_DIRECTORY}"), command=command)

    def take_recording(self) -> tuple[dict[str, str], dict[str, str]]:
        script = f'cd {SUPPORT_DIRECTORY} 2>/dev/null && [ -f "$1" ] || exit 0; head -c {_MAX_DUMP_BYTES} "$1"; rm "$1"'
        before, after = (self.run(script, name).split("\0")[:-1] for name in ("before", "after"))
        return _parse_variables(before), _parse_variables(after)

    def offer_to_shells(self, variables: Mapping[str, str], *, script_variables: tuple[str, ...]) -> dict[str, str]:
        path = self._write("agent.sh", format_exports(variables))
        if script_variables:
            return dict.fromkeys(script_variables, path)
        self.run(_ADD_LOGIN_HOOK, _LOGIN_HOOK)
        return {_SCRIPT_VARIABLE: path, "BASH_ENV": self._write("bash.sh", _BASH_HOOK)}

    def finds_same_program(self, program: str, old_path: str, new_path: str, *, directory: str) -> bool:
        """Return whether both PATH values resolve `program` to the same file, when run in the clone's `directory`."""
        return (
            len(set(self.run_in_clone(_FIND_PROGRAM, f"./{directory}", program, old_path, new_path).split("\n"))) == 1
        )

    def _write(self, name: str, text: str) -> str:
        self.run(_WRITE, name, stdin=os.fsencode(text))
        return f"{self.tmp}/{SUPPORT_DIRECTORY}/{name}"


def _parse_variables(entries: list[str]) -> dict[str, str]:
    return {name: value for name, _, value in (each.partition("=") for each in entries)}
