"""Test how a starting worker waits for its stores."""

import logging
from types import SimpleNamespace

import pytest

from oah.errors import Unavailable
from oah.worker import startup


@pytest.mark.parametrize(("failures", "levels"), [(0, []), (5, ["INFO"]), (40, ["INFO", "WARNING"])])
def test_short_wait_logs_one_line_and_a_long_one_warns(caplog, failures, levels):
    pauses = []

    def connect():
        if len(pauses) < failures:
            raise Unavailable("the queues have not been initialized yet")

    with caplog.at_level(logging.INFO, startup.log.name):
        startup._retry(connect, SimpleNamespace(is_set=lambda: False, wait=pauses.append))
    assert [each.levelname for each in caplog.records][:2] == levels
