"""Test how `oah doctor` compares the demand for connections with PostgreSQL's limit."""

import pytest

from oah.cli.doctor.work_health import check_connections


@pytest.mark.parametrize(
    ("used", "workers", "pooler", "level"),
    [
        (70, 12, False, "ok"),
        (90, 1, False, "warning"),
        (97, 6, False, "error"),
        (60, 52, False, "warning"),
        (60, 52, True, "ok"),
    ],
)
def test_level_follows_use_and_demand(used, workers, pooler, level):
    assert check_connections({"used": used, "allowed": 97, "pooler": pooler}, workers=workers).level == level
