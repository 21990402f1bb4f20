"""Load the Lua scripts and encode their typed arguments.

Each script is a file in `lua/` that starts with a comment header::

    -- purpose: what the script does atomically
    -- keys: shard | global
    -- epoch: required | none
    -- args: name[:type] ...           fixed arguments, after the epoch ID
    -- each <group>: name[:type] ...   repeated arguments, read with `for name, ... in each_<group>() do`
    -- repeatable: whether and why it is safe to repeat a call
    -- over maxmemory: yes | no
    -- returns: the fields of the reply
    -- uses: libraries from lua/lib/ to prepend

The loader generates a preamble from the header, so scripts access arguments by name. The types are `text` (the
default), `int`, `flag`, and `text?` and `int?`, which are nil when absent.

Scripts sent to a real server start with a shebang, with `allow-oom` if the header allows running over maxmemory.
Without that flag, a full server rejects the script before it runs, which prevents partial writes. fakeredis does not
support shebangs.
"""

import hashlib
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from importlib import resources

from oah.adapters.redis import keys
from oah.errors import Broken

Value = str | int | float | bool | None
HEADER_FIELDS = ("purpose", "keys", "epoch", "args", "repeatable", "over maxmemory", "returns", "uses")
OPTIONAL_FIELDS = ("epoch", "args", "uses", "keys")
TYPES = ("text", "int", "flag", "text?", "int?")
DEFAULT_LIBRARIES = ("core",)


@dataclass(frozen=True, slots=True)
class Argument:
    """The name and type of one argument of a Lua script."""

    name: str
    type: str

    def encode(self, value: Value) -> str:
        """Encode a value for Redis. Raises `Broken` on a type mismatch, which is a bug in the adapter."""
        if self.type == "text" and isinstance(value, str):
            return value
        if value is None and self.type.endswith("?"):
            return ""
        kind = self.type.rstrip("?")
        if kind == "flag" and isinstance(value, bool):
            return "1" if value else "0"
        if kind == "int" and isinstance(value, int) and not isinstance(value, bool):
            return str(value)
        if kind == "text" and isinstance(value, str) and value:
            return value
        raise Broken(f"argument {self.name} of a script must be {self.type}, not {value!r}")

    def render_decoder(self, text: str) -> str:
        """Return a Lua expression that decodes this argument from the expression `text`."""
        match self.type:
            case "int" | "int?":
                return f"tonumber({text})"  # tonumber('') is nil
            case "flag":
                return f"({text} == '1')"
            case "text?":
                return f"({text} ~= '' and {text} or nil)"
            case _:
                return text


@dataclass(frozen=True, slots=True)
class Script:
    """A parsed script with its header and its assembled source.

    `real` is the source with a shebang, for a real server. `plain` is the same source without one, for fakeredis.
    `shared` means that the script uses the global keys, and `epoch` that it checks the caller's epoch ID first.
    """

    name: str
    header: Mapping[str, str]
    args: tuple[Argument, ...]
    groups: Mapping[str, tuple[Argument, ...]]
    shared: bool
    epoch: bool
    over_maxmemory: bool
    plain: str
    real: str

    def text(self, *, shebang: bool) -> str:
        """Return the script's source, with or without the shebang."""
        return self.real if shebang else self.plain

    def sha(self, *, shebang: bool) -> str:
        """Return the SHA-1 digest that identifies the script in the server's cache."""
        return _sha(self.text(shebang=shebang))

    @property
    def key(self) -> str:
        """The script's only declared key, which routes the call and provides the key prefix."""
        return keys.WORKERS.build() if self.shared else keys.EPOCH.build()

    def argv(
        self, epoch: str | None, args: Sequence[Value], groups: Mapping[str, Sequence[Sequence[Value]]]
    ) -> list[str]:
        """Encode the call's ARGV, or raise `Broken` if the arguments do not match the header."""
        if (epoch is None) == self.epoch or len(args) != len(self.args) or groups.keys() != self.groups.keys():
            raise Broken(f"script {self.name} takes {self.header.get('args', '')} and {list(self.groups)}")
        encoded = [] if epoch is None else [epoch]
        encoded += [argument.encode(value) for argument, value in zip(self.args, args, strict=True)]
        for name, arguments in self.groups.items():
            encoded.append(str(len(groups[name])))
            encoded += [
                value if type(value) is str and argument.type == "text" else argument.encode(value)
                for item in groups[name]
                for argument, value in zip(arguments, item, strict=True)
            ]
        return encoded


@cache
def load(name: str) -> Script:
    """Load and assemble `lua/<name>.lua`, or raise `Broken` if its header or body is invalid."""
    body = _read(f"{name}.lua")
    header, groups = _parse_header(name, body)
    shared = header.get("keys", "shard") == "global"
    script = _Source(
        args=_parse_arguments(name, header.get("args", "")),
        groups={group: _parse_arguments(name, text) for group, text in groups.items()},
        shared=shared,
        epoch=header.get("epoch", "none" if shared else "required") == "required",
    )
    allow_oom = header["over maxmemory"] == "yes"
    plain = script.render(name, _load_libraries(name, header.get("uses", "").split()), _strip_comments(body))
    return Script(
        name=name,
        header=header,
        args=script.args,
        groups=script.groups,
        shared=shared,
        epoch=script.epoch,
        over_maxmemory=allow_oom,
        plain=plain,
        real=("#!lua flags=allow-oom\n" if allow_oom else "#!lua\n") + plain,
    )


@dataclass(frozen=True, slots=True)
class _Source:
    args: tuple[Argument, ...]
    groups: Mapping[str, tuple[Argument, ...]]
    shared: bool
    epoch: bool

    def render(self, name: str, libraries: str, body: str) -> str:
        lines = ["local PREFIX = string.match(KEYS[1], '^.-}:')"]
        position = 1
        if self.epoch:
            lines.append("local epoch = ARGV[1]")
            position = 2
        for argument in self.args:
            lines.append(f"local {argument.name} = {argument.render_decoder(f'ARGV[{position}]')}")
            position += 1
        count = str(position)
        for group, arguments in self.groups.items():
            lines += _render_group_iterator(group, arguments, count)
            count = f"{group}_end"
        check = [
            "local believed = call('HMGET', key_epoch(), 'id', 'state')",
            "if believed[1] ~= epoch then return {'EPOCH', believed[1] or ''} end",
            "local epoch_state = believed[2]",
        ]
        core, rest = libraries.split("-- end of core\n", 1)
        text = "\n".join([*lines, core, *(check if self.epoch else []), rest, body])
        try:
            return keys.expand_key_macros(text, shared=self.shared)
        except LookupError as error:
            raise Broken(f"script {name}: {error}") from error


def _render_group_iterator(group: str, arguments: Sequence[Argument], count: str) -> list[str]:
    width = len(arguments)
    reads = ", ".join(
        argument.render_decoder("ARGV[at]" if n == 0 else f"ARGV[at + {n}]") for n, argument in enumerate(arguments)
    )
    return [
        f"local {group}_count = tonumber(ARGV[{count}])",
        f"local {group}_end = {count} + 1 + {group}_count * {width}",
        f"local function each_{group}()",
        f"  local at = {count} + 1 - {width}",
        f"  return function() at = at + {width}; if at < {group}_end then return {reads} end end",
        "end",
    ]


def _parse_header(name: str, body: str) -> tuple[dict[str, str], dict[str, str]]:
    header: dict[str, str] = {}
    groups: dict[str, str] = {}
    last: tuple[dict[str, str], str] | None = None
    for line in body.splitlines():
        if not line.startswith("--"):
            break
        found = re.match(r"-- ([a-z]+(?: \w+)?): (.*)", line)
        if found is None:
            if last is None:
                raise Broken(f"script {name}: invalid header line '{line}'")
            last[0][last[1]] += " " + line.removeprefix("--").strip()
            continue
        field, text = found.groups()
        last = (groups, field.removeprefix("each ")) if field.startswith("each ") else (header, field)
        last[0][last[1]] = text.strip()
    missing = [field for field in HEADER_FIELDS if field not in header and field not in OPTIONAL_FIELDS]
    unknown = [field for field in header if field not in HEADER_FIELDS]
    if missing or unknown or header["over maxmemory"] not in ("yes", "no"):
        raise Broken(f"script {name}: header lacks {missing} and has unknown fields {unknown}")
    return header, groups


def _parse_arguments(name: str, text: str) -> tuple[Argument, ...]:
    arguments = []
    for word in text.split():
        argument, _, kind = word.partition(":")
        if (kind or "text") not in TYPES:
            raise Broken(f"script {name}: invalid type in '{word}'")
        arguments.append(Argument(argument, kind or "text"))
    return tuple(arguments)


def _load_libraries(name: str, wanted: Sequence[str]) -> str:
    """Concatenate libraries in dependency order, following their `uses` headers."""
    ordered: list[str] = []

    def add(library: str, path: tuple[str, ...]) -> None:
        if library in path:
            raise Broken(f"script {name}: circular library dependency {path}")
        if library in ordered:
            return
        text = _read(f"lib/{library}.lua")
        uses = re.search(r"^-- uses: (.*)$", text, re.MULTILINE)
        for other in uses.group(1).split() if uses else ():
            add(other, (*path, library))
        ordered.append(library)

    for library in (*DEFAULT_LIBRARIES, *wanted):
        add(library, ())
    core, *rest = [_strip_comments(_read(f"lib/{library}.lua")) for library in ordered]
    return core + "\n-- end of core\n" + "\n".join(rest)


def _strip_comments(text: str) -> str:
    """Remove blank and comment lines, so that the server has less to parse."""
    return "\n".join(line for line in text.splitlines() if line.strip() and not line.strip().startswith("--"))


def _read(path: str) -> str:
    try:
        return resources.files("oah.adapters.redis").joinpath("lua", *path.split("/")).read_text(encoding="utf-8")
    except FileNotFoundError as error:
        raise Broken(f"no script file lua/{path}") from error


@cache
def _sha(text: str) -> str:
    return hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest()
