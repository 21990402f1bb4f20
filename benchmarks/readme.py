"""Derive the README's figures from the tables of the performance page, so that the two cannot differ."""

from benchmarks.report import PAGE, Report, publish, table

README = PAGE.parents[2] / "README.md"
_TURN_LABELS = {
    "Elapsed, s": "A Claude Code turn with ten tool calls and an instant model",
    "CPU, s": "Its CPU time, without background timers",
}


def update_readme() -> None:
    """Rewrite the README's table from the performance page."""
    publish("figures", Report(summarize(PAGE.read_text(encoding="utf-8"))), README)


def summarize(page: str) -> str:
    """Return the README's table for the text of the performance page."""
    oah, bare, job = _read_table(page, "real-turn")
    rows = [
        [label, f"{float(oah[key]):.2f} s", f"{float(bare[key]):.2f} s alone, {float(job[key]):.2f} s as an RQ job"]
        for key, label in _TURN_LABELS.items()
    ]
    [drain] = (row for row in _read_table(page, "compare") if row["Measure"] == "Runs/s, 16 slots")
    peers = f"{drain['Procrastinate']} for Procrastinate, {drain['PgQueuer']} for the unordered PgQueuer"
    rows.append(["No-op runs per second with 16 slots", drain["OAH"], peers])
    return table(["On two cores", "OAH", "For comparison"], rows)


def _read_table(page: str, section: str) -> list[dict[str, str]]:
    """Return the rows of a section's first table, by column name."""
    lines = page.partition(f"<!-- {section} -->\n\n")[2].partition("\n\n")[0].splitlines()
    header, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines)
    return [dict(zip(header, row, strict=True)) for row in rows]
