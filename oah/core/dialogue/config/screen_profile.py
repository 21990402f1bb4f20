"""Parse the tables of a `kind = "screen"` profile. See docs/reference/profiles.md for the format."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from oah.core.dialogue.config.table_reader import TableReader
from oah.core.dialogue.input.injection import InjectionRules
from oah.core.dialogue.screens.classify import ComposerRule, DialogRule, Pattern, ScreenRules
from oah.core.dialogue.screens.reply import ReplyRules
from oah.core.dialogue.screens.turn import TurnRules
from oah.core.dialogue.transcripts.json_paths import JsonSelector, parse_selector
from oah.core.dialogue.transcripts.reply import TranscriptReplyRules, parse_transcript_reply_rules
from oah.core.dialogue.transcripts.resume_rules import ResumeRules, parse_resume_rules
from oah.core.model.question import Choice, DialogKind

Compile = Callable[[str], Pattern]

ASSUME_READY_SECONDS = 60.0
"""Default wait before an unrecognised startup screen counts as ready. A blocked screen never does."""


@dataclass(frozen=True, slots=True)
class StartFile:
    """A file created in the agent's home to suppress first-run prompts.

    Attributes:
        if_env: Create the file only if this variable is set.
        resume_from: A file in the working directory to copy instead of `text` when a conversation is resumed.
        replaces: The text that an earlier version of the profile wrote. A file that still has it is updated.
    """

    path: str
    text: str
    if_env: str = ""
    resume_from: str = ""
    replaces: str = ""


@dataclass(frozen=True, slots=True)
class HeadlessRules:
    """Rules for headless mode, which starts one process per run and reads JSON output.

    `resume` holds the arguments for resuming. If they lack `{ref}`, the program resumes its latest conversation.
    """

    argv: tuple[str, ...]
    resume: tuple[str, ...] = ()
    reply: JsonSelector | None = None
    ref: JsonSelector | None = None
    error: JsonSelector | None = None
    env: Mapping[str, str] = field(default_factory=dict)
    stdin: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ScreenProfile:
    """The compiled rules used by the screen driver."""

    screen: ScreenRules
    injection: InjectionRules
    reply: ReplyRules
    turn: TurnRules
    keys: Mapping[str, Mapping[str, str]]
    """Input to type, by dialog name and choice key."""
    files: tuple[StartFile, ...] = ()
    resume: ResumeRules | None = None
    recorded: TranscriptReplyRules | None = None
    headless: HeadlessRules | None = None
    version_argv: tuple[str, ...] = ()
    versions: tuple[str, ...] = ()
    release: timedelta = timedelta(seconds=ASSUME_READY_SECONDS)
    idle_spinner: str = ""


def parse_screen_profile(table: Mapping[str, Any], compile_: Compile, *, source: str) -> ScreenProfile:
    """Parse a profile's screen tables and compile their patterns.

    Raises:
        InvalidRequest: With code `invalid_profile`, naming the file and key.
    """
    top = TableReader({key: table[key] for key in _TABLES if key in table}, "profile", source)
    screen = top.pop_table("screen")
    patterns = _PatternCompiler(compile_)
    dialogs = screen.pop_tables("dialogs")
    keys: dict[str, Mapping[str, str]] = {}
    rules = ScreenRules(
        composer=_parse_composer(screen.pop_table("composer"), patterns),
        busy=patterns.compile_all(screen.pop_strings("busy")),
        menus=screen.pop_bool("menus"),
        search_rows=screen.pop("near", int, 24),
        busy_above=screen.pop("busy_above", int),
        dialogs=tuple(_parse_dialog(each, patterns, keys) for each in dialogs),
    )
    version = top.pop_table("version")
    resume = parse_resume_rules(top.pop("resume", Mapping), compile_, source=source) if "resume" in table else None
    found = ScreenProfile(
        screen=rules,
        injection=_parse_injection(screen.pop_table("submit"), patterns),
        reply=_parse_reply(screen.pop_table("reply"), patterns),
        turn=_parse_turn(screen, blind=rules.composer.at_cursor),
        keys=keys,
        files=tuple(_parse_start_file(each) for each in top.pop_tables("files")),
        resume=resume,
        recorded=_parse_record(top, resume, source) if "record" in table else None,
        headless=_parse_headless(top.pop_table("headless")) if "headless" in table else None,
        version_argv=version.pop_strings("argv"),
        versions=version.pop_strings("known"),
        idle_spinner=screen.pop("idle_spinner", str, ""),
        release=timedelta(seconds=screen.pop("ready_without", (int, float), ASSUME_READY_SECONDS)),
    )
    for each in (screen, version, top):
        each.reject_unknown_keys()
    return found


_TABLES = ("screen", "files", "resume", "record", "headless", "version")


def _parse_record(top: TableReader, resume: ResumeRules | None, source: str) -> TranscriptReplyRules:
    record = "" if resume is None else resume.record
    return parse_transcript_reply_rules(top.pop("record", Mapping), record=record, source=source)


@dataclass(frozen=True, slots=True)
class _PatternCompiler:
    compile: Compile

    def compile_optional(self, text: str) -> Pattern | None:
        return self.compile(text) if text else None

    def compile_all(self, texts: Sequence[str]) -> tuple[Pattern, ...]:
        return tuple(self.compile(text) for text in texts)


def _parse_composer(table: TableReader, patterns: _PatternCompiler) -> ComposerRule:
    start = patterns.compile_optional(table.pop("start", str, ""))
    if start is None:
        raise table.missing_key_error("start")
    rule = ComposerRule(
        start=start,
        above=patterns.compile_optional(table.pop("above", str, "")),
        end=patterns.compile_optional(table.pop("end", str, "")),
        until=patterns.compile_optional(table.pop("until", str, "")),
        exclude=patterns.compile_optional(table.pop("never", str, "")),
        hints=patterns.compile_all(table.pop_strings("hints")),
        footer=table.pop("footer", int, 4),
        at_cursor=table.pop_bool("at_cursor"),
        stacked=table.pop_bool("stacked"),
    )
    table.reject_unknown_keys()
    return rule


def _parse_dialog(table: TableReader, patterns: _PatternCompiler, keys: dict[str, Mapping[str, str]]) -> DialogRule:
    name = table.pop("name", str, "")
    kind = table.pop("kind", str, "question")
    if not name or kind not in set(DialogKind):
        raise table.missing_key_error("name" if not name else f"kind: one of {', '.join(DialogKind)}")
    keys[name] = table.pop_table("keys").pop_remaining_strings()
    rule = DialogRule(
        name=name,
        kind=DialogKind(kind),
        lines=patterns.compile_all(table.pop_strings("lines")),
        choice=patterns.compile_optional(table.pop("choice", str, "")),
        offers=tuple(Choice(key, words) for key, words in table.pop_string_map("offers").items()),
        free=table.pop_bool("free"),
        top=patterns.compile_optional(table.pop("top", str, "")),
        inside=patterns.compile_optional(table.pop("inside", str, "")),
        end=patterns.compile_optional(table.pop("end", str, "")),
        at_cursor=table.pop_bool("at_cursor"),
        ticks=patterns.compile_all(table.pop_strings("ticks")),
    )
    if not rule.lines:
        raise table.missing_key_error("lines")
    table.reject_unknown_keys()
    return rule


def _parse_turn(table: TableReader, *, blind: bool) -> TurnRules:
    unknown = table.pop("unknown_seconds", (int, float), 0 if blind else 20)
    still = table.pop("still_seconds", (int, float), 0)
    return TurnRules(
        settle=timedelta(seconds=table.pop("settle_seconds", (int, float), 0.8)),
        unseen=timedelta(seconds=table.pop("unseen_seconds", (int, float), 10)),
        unknown=timedelta(seconds=unknown) if unknown > 0 else None,
        still=timedelta(seconds=still) if still > 0 else None,
    )


def _parse_injection(table: TableReader, patterns: _PatternCompiler) -> InjectionRules:
    rules = InjectionRules(
        submit=table.pop("key", str, "\r").encode(),
        clear=table.pop("clear", str, "\x15").encode(),
        commands=table.pop("commands", str, ""),
        words=table.pop_strings("words"),
        guard=table.pop("guard", str, ""),
        multiline=table.pop_bool("multiline"),
        placeholders=patterns.compile_all(table.pop_strings("placeholders")),
        blind=table.pop_bool("blind"),
        window=timedelta(seconds=table.pop("window_seconds", (int, float), 5)),
        draft_timeout=timedelta(seconds=table.pop("patience_seconds", (int, float), 10)),
    )
    table.reject_unknown_keys()
    return rules


def _parse_reply(table: TableReader, patterns: _PatternCompiler) -> ReplyRules:
    rules = ReplyRules(
        echo=patterns.compile_optional(table.pop("echo", str, "")),
        begin=patterns.compile_optional(table.pop("begin", str, "")),
        noise=patterns.compile_all(table.pop_strings("noise")),
        stop=patterns.compile_all(table.pop_strings("stop")),
        trim=patterns.compile_optional(table.pop("trim", str, "")),
    )
    table.reject_unknown_keys()
    return rules


def parse_start_files(table: Mapping[str, Any], *, source: str) -> tuple[StartFile, ...]:
    """Parse the `[[files]]` tables of a profile that has no screen. Raises InvalidRequest `invalid_profile`."""
    return tuple(_parse_start_file(each) for each in TableReader(table, "profile", source).pop_tables("files"))


def _parse_start_file(table: TableReader) -> StartFile:
    path = table.pop("path", str, "")
    if not path or path.startswith("/") or ".." in path.split("/"):
        raise table.missing_key_error("path (below HOME)")
    found = StartFile(
        path,
        table.pop("text", str, ""),
        table.pop("if_env", str, ""),
        table.pop("resume_from", str, ""),
        table.pop("replaces", str, ""),
    )
    if "/" in found.resume_from:
        raise table.error("resume_from", "expected the name of a file in the working directory")
    table.reject_unknown_keys()
    return found


def _read_selector(table: TableReader, key: str) -> JsonSelector | None:
    try:
        return parse_selector(table.pop(key, str, ""))
    except ValueError as error:
        raise table.missing_key_error(f"{key}: {error}") from None


def _parse_headless(table: TableReader) -> HeadlessRules:
    rules = HeadlessRules(
        argv=table.pop_strings("argv"),
        resume=table.pop_strings("resume"),
        reply=_read_selector(table, "reply"),
        ref=_read_selector(table, "ref"),
        error=_read_selector(table, "error"),
        env=table.pop_string_map("env"),
        stdin=table.pop_bool("stdin"),
    )
    if not rules.argv:
        raise table.missing_key_error("argv")
    table.reject_unknown_keys()
    return rules
