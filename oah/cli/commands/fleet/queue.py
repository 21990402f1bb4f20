"""`oah queue`: inspect queues and repair the broker from SQL."""

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

import click

from oah.cli.commands.fleet.pools import POOL_COLUMNS
from oah.cli.data.placement import load_direct_settings
from oah.cli.display.output import (
    Column,
    append_table,
    emit_json,
    field,
    format_cell,
    json_option,
    print_fields,
    print_table,
    seconds_cell,
    to_jsonable,
)
from oah.cli.errors import Exit
from oah.cli.server_access.connection import Connection, get_cli_actor, pass_connection
from oah.cli.server_access.direct import direct_broker, direct_option, direct_store
from oah.cli.server_access.needs import Need, needs
from oah.errors import Forbidden
lazy from oah.client import Client
lazy from oah.core import documents
lazy from oah.core.model.ids import SessionId
lazy from oah.core.policy.recovery.ready_faults import FAULT_DESCRIPTIONS, LEADER_ONLY_FAULTS, Fault
lazy from oah.services.recovery.queue_repair import QueueRepair, get_session_ownership
lazy from oah.settings import Settings

_MAX_LISTED = 5

_QUEUE_COLUMNS = (
    ("RUN", field("id")),
    ("STATUS", field("status")),
    ("CLASS", field("class")),
    ("POSITION", field("position")),
    ("INPUT", field("input")),
)


_LANE_COLUMNS: Sequence[Column[documents.LaneDepth]] = (
    ("LANE", field("lane")),
    ("CLASS", field("class")),
    ("SESSIONS", field("sessions")),
    ("CAPPED", field("capped")),
    ("OLDEST", seconds_cell("oldest_seconds")),
)


@click.group()
def queue() -> None:
    """Inspect and repair queues."""


@queue.command()
@json_option
@needs(Need.STATUS)
@pass_connection
def stats(connection: Connection, /, *, as_json: bool) -> None:
    """Show queue health by lane and pool.

    Includes ready and locked sessions, slots and wait times.
    """
    found = connection.client.queue()
    if as_json:
        emit_json(found)
        return
    print_fields(found, skip=("lanes", "pools"))
    append_table(found.get("lanes") or (), _LANE_COLUMNS)
    append_table(found.get("pools") or (), POOL_COLUMNS)


@queue.command()
@click.argument("session_id", metavar="SESSION")
@direct_option
@json_option
@pass_connection
def inspect(connection: Connection, /, session_id: str, *, direct: bool, as_json: bool) -> None:
    """Show a session's owner, broker state and queued runs."""
    if direct:
        document = _inspect_directly(load_direct_settings(), session_id)
    else:
        client = connection.client
        document = {"session": client.session(session_id), **_fetch_placement(client, session_id)}
        document["queue"] = client.session_queue(session_id)
    if as_json:
        emit_json(document)
        return
    print_fields({name: value for name, value in document.items() if name != "queue"})
    click.echo()
    print_table(document["queue"], _QUEUE_COLUMNS)


def _fetch_placement(client: Client, session_id: str) -> dict[str, Any]:
    """Fetch a session's owner and broker placement, or return an empty dict if the key lacks access."""
    try:
        placement = client.queue_session(session_id)
    except Forbidden:
        return {}
    return {"owner": placement["owner"], "broker": placement["broker"]}


def _inspect_directly(settings: Settings, session_id: str) -> dict[str, Any]:
    name = SessionId(session_id)
    with direct_store(settings) as store, direct_broker(settings) as broker:
        session = store.sessions.get_session(name, None)
        owner, place = get_session_ownership(store.owners, store.recovery, broker, name)
        runs = store.runs.list_session_queue(name, limit=1_000)
    return {
        "session": to_jsonable(session),
        "owner": to_jsonable(owner),
        "broker": to_jsonable(place),
        "queue": [{**to_jsonable(run), "class": str(run.run_class)} for run in runs],
    }


@queue.command()
@click.option("--dry-run", is_flag=True, help="Report faults without repairing them. Exits with 1 if there are any.")
@click.option("--reconcile", is_flag=True, help="Also re-enqueue every session that has queued runs.")
@direct_option
@json_option
@pass_connection
@click.pass_context
def repair(
    ctx: click.Context, connection: Connection, /, *, dry_run: bool, reconcile: bool, direct: bool, as_json: bool
) -> None:
    """Repair differences between SQL and the broker.

    Restores missing sessions and removes stale ready-set entries. The leader does this continuously; use this command
    to repair immediately, or with --direct when there is no leader.

    Only the leader repairs ownership faults. Exits with 1 if faults remain.
    """
    if dry_run and reconcile:
        raise click.UsageError("--dry-run and --reconcile cannot be used together")
    pages = (
        _scan_directly(load_direct_settings(), dry_run=dry_run, reconcile=reconcile)
        if direct
        else _scan_via_api(connection, dry_run=dry_run, reconcile=reconcile)
    )
    total = _RepairSummary()
    for page in pages:
        total.add(page)
    unrepaired = total.find_unrepaired()
    if as_json:
        emit_json(total.document(unrepaired))
    else:
        for line in total.format_lines():
            click.echo(line)
        click.echo(f"repaired {len(total.repaired)}, left {len(unrepaired)}")
    ctx.exit(Exit.FAILED if unrepaired else Exit.DONE)


def _scan_via_api(connection: Connection, *, dry_run: bool, reconcile: bool) -> Iterator[documents.QueueScan]:
    client = connection.client
    return client.queue_faults() if dry_run else client.repair_queue(reconcile=reconcile)


def _scan_directly(settings: Settings, *, dry_run: bool, reconcile: bool) -> Iterator[documents.QueueScan]:
    with direct_store(settings) as store, direct_broker(settings) as broker:
        ready = QueueRepair(store, broker, lease=settings.lease, pause=time.sleep)
        cursor: str | None = None
        while True:
            if dry_run:
                scan, repaired, reconciled = ready.check_page(cursor), [], 0
            else:
                page = ready.repair_page(cursor, by=get_cli_actor(), reconcile=reconcile)
                scan, repaired, reconciled = page.scan, list(page.repaired), page.reconciled
            faults = {str(fault): [*map(str, names)] for fault, names in scan.faults.items()}
            cursor = scan.next_cursor
            yield {
                "part": scan.part.value,
                "looked": scan.looked,
                "faults": faults,
                "repaired": [*map(str, repaired)],
                "reconciled": reconciled,
                "next_cursor": cursor,
            }
            if cursor is None:
                return


class _RepairSummary:
    """Totals across the pages of a repair scan."""

    def __init__(self) -> None:
        self.scanned: Counter[str] = Counter()
        self.faults: dict[str, list[str]] = {}
        self.repaired: set[str] = set()

    def add(self, page: documents.QueueScan) -> None:
        """Add one page to the totals."""
        self.scanned[str(page["part"])] += page["looked"]
        for fault, names in page["faults"].items():
            known = self.faults.setdefault(fault, [])
            known += [name for name in names if name not in known]
        self.repaired |= set(page["repaired"])

    def find_unrepaired(self) -> set[str]:
        """Return the sessions that still have faults."""
        return {
            name
            for fault, names in self.faults.items()
            for name in names
            if fault in LEADER_ONLY_FAULTS or name not in self.repaired
        }

    def document(self, left: set[str]) -> dict[str, object]:
        """Serialize the totals for `--json`."""
        return {
            "queued_sessions": self.scanned["sessions"],
            "owners": self.scanned["owners"],
            "entries": self.scanned["ready"],
            "faults": self.faults,
            "repaired": sorted(self.repaired),
            "left": len(left),
        }

    def format_lines(self) -> Iterator[str]:
        """Yield the totals as lines of text."""
        sessions, owners, entries = (self.scanned[part] for part in ("sessions", "owners", "ready"))
        yield f"{sessions} session(s) with queued runs, {owners} owner(s), {entries} ready entries checked"
        for fault, names in self.faults.items():
            named = ", ".join(format_cell(name) for name in names[:_MAX_LISTED]) + (
                " …" if len(names) > _MAX_LISTED else ""
            )
            yield f"{len(names)} {FAULT_DESCRIPTIONS[Fault(fault)]}: {named}"
