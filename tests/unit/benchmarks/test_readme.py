"""The README's figures come from the performance page."""

from benchmarks.readme import README, summarize
from benchmarks.report import PAGE


def test_readme_has_the_figures_of_the_performance_page():
    assert f"<!-- figures -->\n\n{summarize(PAGE.read_text())}\n\n<!-- /figures -->" in README.read_text()
