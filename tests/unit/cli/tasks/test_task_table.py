"""The table of a change fits an ordinary terminal."""

import sys

import click

from oah.cli.tasks.task_table import print_tasks


def test_row_with_a_note_fits_eighty_columns(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    task = {
        "repository": "svc-auth",
        "session_id": "ses_tht3zz5g",
        "state": "ready",
        "diff": {"files": 3, "insertions": 9, "deletions": 7},
        "pull_request": {"number": 41, "state": "open", "watched": False},
        "usage": {"cost_usd": 0.31},
        "question": None,
        "note": "repairs wait until the preview is published",
    }
    print_tasks([task], by_repository=True)
    row = click.unstyle(capsys.readouterr().out).splitlines()[1]
    assert (len(row) <= 80, "repairs" in row) == (True, True)
