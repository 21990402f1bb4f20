"""Parse the tables of a `kind = "screen"` profile. See docs/reference/profiles.md for the format."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from oah.core.dialogue.config.conversation import parse_resume_rules, parse_transcript_reply_rules
from oah.core.dialogue.config.fields import parse_table
from oah.core.dialogue.config.program import StartFile, VersionTable, parse_start_files
from oah.core.dialogue.config.screen_tables import ComposerTable, DialogTable, HeadlessTable, ScreenTable, SubmitTable
from oah.core.dialogue.input.injection import InjectionRules
from oah.core.dialogue.screens.classify import ComposerRule, DialogRule, Pattern, ScreenRules
from oah.core.dialogue.screens.reply import ReplyRules
from oah.core.dialogue.screens.turn import TurnRules
from oah.core.dialogue.transcripts.reply import TranscriptReplyRules
from oah.core.dialogue.transcripts.resume_rules import ResumeRules
from oah.core.model.runs.question import Choice
from oah.core.parsing.json_paths import JsonSelector, parse_selector

Compile = Callable[[str], Pattern]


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
    release: timedelta
    banner: Pattern | None = None
    idle_spinner: str = ""


def parse_screen_profile(table: Mapping[str, Any], compile_: Compile, *, source: str) -> ScreenProfile:
    """Parse a profile's screen tables and compile their patterns.

    Raises:
        InvalidRequest: With code `invalid_profile`, naming the file and key.
    """
    screen = parse_table(ScreenTable, table.get("screen", {}), "screen", source)
    version = parse_table(VersionTable, table.get("version", {}), "version", source)
    resume = parse_resume_rules(table["resume"], compile_, source=source) if "resume" in table else None
    patterns, record = _PatternCompiler(compile_), resume.record if resume else ""
    return ScreenProfile(
        screen=ScreenRules(
            composer=_compile_composer(screen.composer, patterns),
            busy=patterns.compile_all(screen.busy),
            menus=screen.menus,
            search_rows=screen.near,
            busy_above=screen.busy_above,
            dialogs=tuple(_compile_dialog(each, patterns) for each in screen.dialogs),
        ),
        injection=_compile_injection(screen.submit, patterns),
        reply=ReplyRules(**patterns.compile_fields(screen.reply, "echo", "begin", "noise", "stop", "trim")),
        turn=_build_turn_rules(screen),
        keys={each.name: each.keys for each in screen.dialogs},
        files=parse_start_files(table, source=source),
        resume=resume,
        recorded=parse_transcript_reply_rules(table["record"], record=record, source=source)
        if "record" in table
        else None,
        headless=_parse_headless(table["headless"], source) if "headless" in table else None,
        version_argv=tuple(version.argv),
        versions=tuple(version.known),
        banner=patterns.compile_optional(screen.banner),
        idle_spinner=screen.idle_spinner,
        release=timedelta(seconds=screen.ready_without),
    )


@dataclass(frozen=True, slots=True)
class _PatternCompiler:
    compile: Compile

    def compile_optional(self, text: str) -> Pattern | None:
        return self.compile(text) if text else None

    def compile_all(self, texts: Sequence[str]) -> tuple[Pattern, ...]:
        return tuple(self.compile(text) for text in texts)

    def compile_fields(self, table: object, *names: str) -> dict[str, Any]:
        values = {name: getattr(table, name) for name in names}
        return {
            name: self.compile_optional(value) if isinstance(value, str) else self.compile_all(value)
            for name, value in values.items()
        }


def _compile_composer(table: ComposerTable, patterns: _PatternCompiler) -> ComposerRule:
    return ComposerRule(
        **patterns.compile_fields(table, "start", "above", "end", "until", "hints"),
        exclude=patterns.compile_optional(table.never),
        footer=table.footer,
        at_cursor=table.at_cursor,
        paragraphs=table.paragraphs,
        stacked=table.stacked,
    )


def _compile_dialog(table: DialogTable, patterns: _PatternCompiler) -> DialogRule:
    return DialogRule(
        **patterns.compile_fields(table, "lines", "choice", "top", "inside", "end", "ticks", "shortened"),
        name=table.name,
        kind=table.kind,
        offers=tuple(Choice(key, words) for key, words in table.offers.items()),
        free=table.free,
        at_cursor=table.at_cursor,
        other=table.other,
        tool=table.tool,
    )


def _build_turn_rules(table: ScreenTable) -> TurnRules:
    unknown = table.unknown_seconds
    if unknown is None:
        unknown = 0 if table.composer.at_cursor else 20
    return TurnRules(
        settle=timedelta(seconds=table.settle_seconds),
        unseen=timedelta(seconds=table.unseen_seconds),
        unknown=timedelta(seconds=unknown) if unknown > 0 else None,
        still=timedelta(seconds=table.still_seconds) if table.still_seconds > 0 else None,
    )


def _compile_injection(table: SubmitTable, patterns: _PatternCompiler) -> InjectionRules:
    return InjectionRules(
        **patterns.compile_fields(table, "placeholders", "pad"),
        submit=table.key.encode(),
        clear=table.clear.encode(),
        commands=table.commands,
        words=tuple(table.words),
        guard=table.guard,
        guards=tuple((patterns.compile(pattern), prefix) for pattern, prefix in table.guards.items()),
        multiline=table.multiline,
        blind=table.blind,
        window=timedelta(seconds=table.window_seconds),
        draft_timeout=timedelta(seconds=table.patience_seconds),
    )


def _parse_headless(data: object, source: str) -> HeadlessRules:
    table = parse_table(HeadlessTable, data, "headless", source)
    reply, ref, error = map(parse_selector, (table.reply, table.ref, table.error))
    return HeadlessRules(tuple(table.argv), tuple(table.resume), reply, ref, error, table.env, table.stdin)
