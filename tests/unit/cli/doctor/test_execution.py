"""The doctor's checks of what a run needs on this host."""

import pytest

from oah.cli.doctor.execution import examine_git
from oah.cli.doctor.findings import Level


@pytest.mark.parametrize(
    ("version", "is_enough"), [("2.34.0", True), ("2.100.1", True), ("3.0.0", True), ("2.9.5", False), (None, False)]
)
def test_git_must_be_new_enough(tmp_path, monkeypatch, version, is_enough):
    if version is not None:
        (tmp_path / "git").write_text(f"#!/bin/sh\necho git version {version}\n")
        (tmp_path / "git").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    [finding] = examine_git()
    assert (finding.level is Level.OK) == is_enough
