"""A renamed test must not drop out of `make test-system` unnoticed."""

import os
import subprocess
import sys

from tests.support.plugins import release_group
from tests.support.source import ROOT


def test_every_pattern_matches_a_system_test():
    patterns = (*release_group.MOVED, *release_group.KEPT)
    globs = {pattern.partition("::")[0].partition("[")[0] for pattern in patterns}
    files = {path for each in globs for path in ROOT.glob(f"tests/{each}") if path.match("test_*.py")}
    env = {name: value for name, value in os.environ.items() if not name.startswith(("OAH_TEST_", "PYTEST_"))}
    command = [sys.executable, "-m", "pytest", "--collect-only", "--quiet", "-m", "system", *sorted(files)]
    tests = subprocess.check_output(command, cwd=ROOT, env=env, text=True).splitlines()
    assert [each for each in patterns if not any(release_group.matches(test, each) for test in tests)] == []
