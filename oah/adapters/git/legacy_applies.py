"""Convert the records with which releases up to 0.9.0 remembered an apply.

A lead kept one record for each child in its home. `oah session apply` kept these files in the checkout's git directory:

| File | Content |
|---|---|
| `SESSION.patch` | What the last apply changed in the checkout, with the user's own edits on both sides |
| `SESSION.json` | Since 0.4.0, the abbreviated object ID of the session's version of each file |
| `SESSION.digest` | Since 0.9.0, the SHA-256 of the last patch that merged without a conflict |
| `SESSION-unapplied.*` | The same for `--unapplied`. Its `.sources` has the old object of each file. |
"""

import hashlib
import json
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from oah.adapters.git.trees import Trees
from oah.core.model.sessions.applies import WHOLE, ApplyRecord, ApplyReport, SessionPatch, read_entries
from oah.core.model.sessions.delegation import Child
from oah.core.parsing.patch import FilePatch, split_patch
from oah.core.policy.delegation.workplace import find_base, is_base, name_series
from oah.files import journal
lazy from oah.core.model.runs.report import DiffSummary  # it would slow `oah session apply`

_FILE_MODE = "100644"


def read_command_records(
    trees: Trees, directory: str, session_id: str, changes: Mapping[str, SessionPatch]
) -> list[ApplyRecord]:
    """Convert a session's records. `changes` has the session's newest change in each series."""
    stems = {series: session_id + ("-unapplied" if series != WHOLE else "") for series in changes}
    names = [f"{stem}.{end}" for stem in stems.values() for end in ("patch", "json", "sources")]
    files = trees.shell.operate(journal.read_files, directory, [*names, f"{session_id}.digest"])
    digest = files.get(f"{session_id}.digest", b"").decode(errors="replace")
    records = []
    for series, stem in stems.items():
        if (effect := files.get(f"{stem}.patch")) is None:
            continue
        name = hashlib.sha256(effect + files.get(f"{stem}.json", b"")).hexdigest()
        parts = split_patch(effect)
        if digest and digest == changes[series].digest:
            applied = changes
        else:
            current = {each.path: each for each in split_patch(changes[series].patch)}
            results = _read_results(files, stem, current, parts)
            applied = {series: SessionPatch(patch=b"".join(_rebuild(trees, results, current, parts)))}
        records.append(ApplyRecord(name=name, changes=applied, before=_read_before(trees, parts)))
    return records


def encode_lead_record(child: Child, outcome: ApplyReport) -> bytes:
    """Return the copy of an apply's record for a host that lacks the journal. `decode_lead_record` reads it."""
    change = child.change or DiffSummary()
    missing = "000000 " + "0" * len(change.base or "")
    record = {
        "is_journal_copy": True,
        "part": change.digest,
        "digest": child.whole_change and child.whole_change.digest,
        "base": change.base,
        "series": name_series(child),
        "blob": change.blob,
        "before": {path: entry or missing for path, entry in outcome.before.items()},
        "conflicts": outcome.conflicts,
        "marked": outcome.conflicts,
        "withheld": outcome.withheld,
    }
    return json.dumps(record).encode() + b"\n"


def decode_lead_record(child: Child, record: Mapping[str, Any], patch: bytes) -> list[ApplyRecord]:
    """Convert a lead's record with its patch, unless a later task has started from newer files."""
    digest = record.get("part", record.get("digest"))
    # The lead can edit its record, and must not read another blob through it.
    is_trusted = hashlib.sha256(patch).hexdigest() == digest if "part" in record else bool(digest)
    series = name_series(child)
    if not (is_trusted and is_base(child, record.get("base")) and record.get("series", series) == series):
        return []
    try:
        before = read_entries(record.get("before", {}))
        conflicts, withheld = ([*map(str, record.get(key, ()))] for key in ("conflicts", "withheld"))
    except ValueError, TypeError, AttributeError:
        return []
    base = find_base(child)
    applied = b"".join(each.text for each in split_patch(patch) if each.path not in withheld)
    changes = {series: SessionPatch(patch=applied, digest=str(digest), base=base["tree"] if base else None)}
    return [ApplyRecord(name=str(digest), changes=changes, before=before, conflicts=conflicts)]


def _read_results(
    files: Mapping[str, bytes], stem: str, current: Mapping[str, FilePatch], effect: Sequence[FilePatch]
) -> dict[str, str]:
    """Return the object ID of the session's version of each applied file."""
    with suppress(KeyError, ValueError, TypeError):
        results = {str(path): str(result) for path, result in dict(json.loads(files[f"{stem}.json"])).items()}
        if f"{stem}.sources" not in files:
            return results
        # A file that started from other content belongs to an earlier task.
        sources = dict(json.loads(files[f"{stem}.sources"]))
        return {
            path: results[path]
            for path in results.keys() & current.keys()
            if current[path].source_id == sources.get(path)
        }
    # A file that started from other content than the session's patch has the user's own edits.
    return {each.path: each.result_id for each in effect if current.get(each.path, each).source_id == each.source_id}


def _rebuild(
    trees: Trees, results: Mapping[str, str], current: Mapping[str, FilePatch], effect: Sequence[FilePatch]
) -> Iterator[bytes]:
    """Yield the parts of the applied patch. A file is left out if git has removed its objects since."""
    effects = {each.path: each for each in effect}
    origins = {path: origin for path in results if (origin := current.get(path) or effects.get(path))}
    stored = trees.resolve((*results.values(), *(each.source_id for each in origins.values())), "blob")
    old: dict[str, str] = {}
    new: dict[str, str] = {}
    for path, origin in origins.items():
        if path in current and origin.result_id == results[path]:
            yield origin.text
        elif all(each in stored or set(each) == {"0"} for each in (origin.source_id, results[path])):
            source, target = map(os.fsdecode, origin.raw_paths)
            old[source] = _name_entry(origin.modes[0], stored.get(origin.source_id))
            new[target] = _name_entry(effects.get(path, origin).modes[1], stored.get(results[path]))
    edits = trees.list_edits(trees.edit(trees.empty, old), trees.edit(trees.empty, new), "--binary")
    yield from (each.text for each in edits)


def _read_before(trees: Trees, effect: Sequence[FilePatch]) -> dict[str, str]:
    stored = trees.resolve((each.source_id for each in effect), "blob")
    before = {os.fsdecode(each.raw_paths[1]): "" for each in effect}
    return before | {
        os.fsdecode(each.raw_paths[0]): _name_entry(each.modes[0], stored.get(each.source_id)) for each in effect
    }


def _name_entry(mode: str, object_id: str | None) -> str:
    return f"{mode or _FILE_MODE} {object_id}" if object_id else ""
