"""Check that the ledger validator detects violations."""

from pathlib import Path

from tests.support.checks.ledger import LedgerReader, LedgerRun, Line, judge, read_ledger


def lines(run: str, attempt: int, first: int, last: int, *, session: str = "s") -> list[Line]:
    return [
        Line(session, run, attempt, number, at * 1_000_000, 7)
        for number, at in enumerate(range(first, last + 1, 20), 1)
    ]


def run(name: str, position: int, attempt: int = 1, **more: object) -> LedgerRun:
    return LedgerRun(run=name, session="s", position=position, attempt=attempt, **more)  # type: ignore[arg-type]


def kinds(found: object) -> list[str]:
    return [violation.kind for violation in found]  # type: ignore[attr-defined]


def test_sequential_attempts_are_valid() -> None:
    ledger = lines("a", 1, 0, 100) + lines("a", 2, 120, 200) + lines("b", 1, 220, 300)
    assert judge(ledger, [run("a", 1, attempt=2), run("b", 2)]) == []


def test_overlapping_attempts_are_detected() -> None:
    ledger = lines("a", 1, 0, 200) + lines("a", 2, 180, 300)
    found = judge(ledger, [run("a", 1, attempt=2)])
    assert kinds(found) == ["overlap"]
    assert "20.0 ms" in found[0].detail


def test_each_overlap_is_reported() -> None:
    ledger = lines("a", 1, 0, 500) + lines("a", 2, 100, 200) + lines("b", 1, 300, 400)
    assert kinds(judge(ledger, [run("a", 1, attempt=2), run("b", 2)])) == ["overlap", "overlap"]


def test_different_sessions_may_overlap() -> None:
    ledger = lines("a", 1, 0, 300) + lines("b", 1, 100, 200, session="other")
    other = LedgerRun(run="b", session="other", position=1, attempt=1)
    assert judge(ledger, [run("a", 1), other]) == []


def test_out_of_order_runs_are_detected_unless_allowed() -> None:
    ledger = lines("b", 1, 0, 100) + lines("a", 1, 200, 300)
    assert kinds(judge(ledger, [run("a", 1), run("b", 2)])) == ["order"]
    assert judge(ledger, [run("a", 1, ordered=False), run("b", 2)]) == []


def test_overtaking_recovered_run_is_violation() -> None:
    ledger = lines("a", 1, 0, 100) + lines("b", 1, 120, 200) + lines("a", 2, 300, 400)
    assert kinds(judge(ledger, [run("a", 1, attempt=2), run("b", 2)])) == ["order"]


def test_attempts_missing_from_sql_are_detected() -> None:
    assert kinds(judge(lines("a", 2, 0, 100), [run("a", 1, attempt=1, completed=False)])) == ["stranger"]
    assert kinds(judge(lines("x", 1, 0, 100), [])) == ["stranger"]


def test_completed_run_requires_ledger_entries() -> None:
    assert kinds(judge([], [run("a", 1)])) == ["no-trace"]
    assert judge([], [run("a", 1, completed=False)]) == []


def test_malformed_ledger_lines_are_skipped(tmp_path: Path) -> None:
    path = tmp_path / "ledger"
    path.write_text('{"session":"s","run":"a","attempt":1,"number":1,"at":5,"pid":7}\n[]\n{"session":"s","ru')
    assert read_ledger(path) == [Line("s", "a", 1, 1, 5, 7)]
    assert read_ledger(tmp_path / "missing") == []


def test_reader_returns_a_line_once_it_is_complete(tmp_path):
    path = tmp_path / "ledger"
    reader = LedgerReader(path)
    assert reader.read() == []
    text = '{"session": "s", "run": "a", "attempt": 1, "number": 1, "at": 5, "pid": 7}\n'
    for end, count in ((10, 0), (len(text) + 10, 1), (2 * len(text), 2), (2 * len(text), 2)):
        path.write_text((2 * text)[:end])
        assert reader.read() == [Line("s", "a", 1, 1, 5, 7)] * count
