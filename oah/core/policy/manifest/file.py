"""Read the file of `oah apply`, and find each mistake that needs no server."""

from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass

from oah.core.model.runs.overlap import Overlap
from oah.core.parsing.toml_file import TomlFile, read_toml
from oah.core.policy.access.admission import validate_name
from oah.core.policy.access.workspace_bounds import validate_bounds
from oah.core.policy.isolation.egress import parse_target_url
from oah.core.policy.manifest.tables import SCHEDULE, WEBHOOK, WORKSPACE, Layout
from oah.core.policy.repositories.manifest import Entry, parse_repositories
from oah.core.policy.runs.answer_schema import normalize_answer_rule
from oah.core.policy.webhooks.delivery import validate_subscription, validate_timeout
from oah.core.policy.webhooks.triggers import validate_template, validate_trigger
from oah.core.specs.base import Body
from oah.core.specs.files import refuse_fields_among_variables, validate_table
from oah.core.specs.manifest import REMEDY, WebhookTable, WorkspaceTable, refuse_unknown_removals
from oah.core.specs.schedule import ScheduleSpec
from oah.core.specs.session import SessionSpec
from oah.errors import InvalidRequest, RequestError

_TABLES = ("workspace", "defaults", "repositories", "webhooks", "schedules")
_LAYOUT = "start each table with [workspace], [defaults], [repositories.NAME], [webhooks.NAME] or [schedules.NAME]"


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """A file's entries by name. A kind that the file lacks is None."""

    file: TomlFile
    workspace: Entry | None
    repositories: dict[str, Entry] | None
    webhooks: dict[str, Entry] | None
    schedules: dict[str, Entry] | None


@contextmanager
def locating(file: TomlFile, *path: str) -> Generator[None]:
    """Add the file, the line and the path of a key to a `RequestError`."""
    try:
        yield
    except RequestError as error:
        raise file.refuse(path, f"{'.'.join(path)}: {error.message}", error.hint) from None


def parse_manifest(name: str, text: str) -> Manifest:
    """Parse and validate a file. Raises InvalidRequest with the line and the remedy."""
    file = read_toml(name, text)
    data = file.data
    for key, value in data.items():
        if key not in _TABLES or not isinstance(value, dict):
            raise file.refuse([key], f"expected the tables {', '.join(_TABLES)}, but found {key[:80]}", _LAYOUT)
    repositories = parse_repositories(file)
    if not repositories and data.keys() <= {"defaults", "repositories"}:
        raise InvalidRequest(f"{name} defines no repository, workspace, webhook or schedule", hint=_LAYOUT)
    if "defaults" in data and "repositories" not in data:
        raise file.refuse(["defaults"], "[defaults] applies only to repositories", "write [workspace.defaults]")
    return Manifest(
        file=file,
        workspace=_parse_workspace(file) if "workspace" in data else None,
        repositories=repositories if "repositories" in data else None,
        webhooks=_parse_webhooks(file) if "webhooks" in data else None,
        schedules={key: _parse_schedule(file, key) for key in data["schedules"]} if "schedules" in data else None,
    )


def _parse_workspace(file: TomlFile) -> Entry:
    spec, entry = _parse_table(file, WorkspaceTable, WORKSPACE, "workspace")
    with locating(file, "workspace"):
        validate_bounds(WORKSPACE.normalize(entry))
    for name, budget in (("budget", spec.budget), ("person_budget", spec.person_budget)):
        if budget is not None:
            with locating(file, "workspace", name):
                budget.to_budget()
    if spec.answers:
        entry["answers"] = list(map(normalize_answer_rule, entry["answers"]))
    return entry


def _parse_webhooks(file: TomlFile) -> dict[str, Entry]:
    entries: dict[str, Entry] = {}
    for name in file.data["webhooks"]:
        spec, entry = _parse_table(file, WebhookTable, WEBHOOK, "webhooks", name)
        with locating(file, "webhooks", name, "url"):
            parse_target_url(spec.url)
            if any(each["url"] == spec.url for each in entries.values()):
                raise InvalidRequest("another webhook has this URL", hint="a URL identifies a webhook, so merge them")
        if spec.events is not None:
            with locating(file, "webhooks", name, "events"):
                entry["events"] = list(validate_subscription(spec.events))
        if spec.timeout_seconds is not None:
            with locating(file, "webhooks", name, "timeout_seconds"):
                validate_timeout(spec.timeout_seconds)
            entry["timeout_seconds"] = round(spec.timeout_seconds, 3)  # The server keeps milliseconds.
        entries[name] = {key: value for key, value in entry.items() if (key, value) != ("timeout_seconds", None)}
    return entries


def _parse_schedule(file: TomlFile, name: str) -> Entry:
    spec, entry = _parse_table(file, ScheduleSpec, SCHEDULE, "schedules", name)
    with locating(file, "schedules", name):
        if not (spec.run.input.strip() or spec.run.attachments or spec.webhook):
            raise InvalidRequest("run.input is empty")
        validate_trigger(spec.cron, spec.effective_overlap, has_webhook=spec.webhook is not None)
        if spec.session_id is not None and spec.session is not None:
            raise InvalidRequest("specify either session_id or session, not both")
        if spec.webhook is not None:
            validate_template(SCHEDULE.normalize(entry), spec.session_id)
            entry["overlap"] = Overlap.QUEUE.value
    return entry


def _parse_table[Spec: Body](file: TomlFile, spec: type[Spec], layout: Layout, *path: str) -> tuple[Spec, Entry]:
    """Return a table as a specification, and as an entry in which None removes a field."""
    table = file.data[path[0]]
    if path[1:]:
        table = table[path[1]]
        if not isinstance(table, dict):
            raise file.refuse(path, f"{path[1][:80]} is not a table", _LAYOUT)
        with locating(file, path[0]):
            validate_name(path[1], field_name="name")
    fields, removed = layout.split_removals(table)
    refuse_unknown_removals(file, path, spec, removed)
    for part in ("session", "defaults"):
        if isinstance(session := fields.get(part), dict) and isinstance(env := session.get("env"), dict):
            refuse_fields_among_variables(file, (*path, part), env, SessionSpec.model_fields)
            session["env"] = {name: str(value) if type(value) is int else value for name, value in env.items()}
    valid = validate_table(spec, fields, file, path, remedy=REMEDY)
    return valid, layout.join_removals(valid.dump_given(), removed)
