"""Benchmarks write their results into their own sections of the performance page."""

import pytest

from benchmarks.__main__ import PUBLISHED
from benchmarks.report import PAGE, PLOT_NAME, Report, bar_chart, publish, wait_for_quiet_machine


@pytest.mark.parametrize("name", PUBLISHED)
def test_publish_replaces_only_its_section(name, tmp_path):
    page, original = tmp_path / PAGE.name, PAGE.read_text(encoding="utf-8")
    page.write_text(original, encoding="utf-8")
    opening, closing = f"<!-- {name} -->", f"<!-- /{name} -->"

    publish(name, Report("first"), page)
    publish(name, Report("second", bar_chart("Runs", {"OAH": 1234})), page)

    before, after = original.partition(opening)[0], original.partition(closing)[2]
    assert page.read_text(encoding="utf-8") == f"{before}{opening}\n\nsecond\n\n{closing}{after}"
    assert "1,234" in (tmp_path / PLOT_NAME).read_text()


def test_benchmark_starts_once_the_machine_is_idle():
    samples = [100, 50, 0, 100]
    wait_for_quiet_machine(lambda _: samples.pop(0))
    assert samples == [100]


def test_benchmark_refuses_a_machine_that_stays_busy():
    with pytest.raises(TimeoutError, match="still busy"):
        wait_for_quiet_machine(lambda _: 100)
