"""Format benchmark results and write them into the documentation."""

import os
import platform
import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import psutil

from oah import __version__

PAGE = Path(__file__).parents[1] / "docs" / "reference" / "performance.md"
PLOT_NAME = "throughput.svg"
QUIET_CORES = 0.2
"""The CPU use, in cores, below which a machine counts as idle."""
_QUIET_SECONDS = 3
_PATIENCE_SECONDS = 300


@dataclass(frozen=True)
class Report:
    """A Markdown section and, optionally, the SVG that it shows.

    `comparison` has the previous release's figures. It is printed, but does not go into the manual.
    """

    text: str
    plot: str | None = None
    comparison: str = ""


def progress(step: str) -> None:
    """Print the current step to standard error."""
    print(f"measuring {step}", file=sys.stderr, flush=True)


def format_value(value: str | float | None) -> str:
    """Format a table cell. Numbers below 100 get three significant digits."""
    if value is None or isinstance(value, str):
        return value or ""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def table(header: Sequence[str], rows: Iterable[Sequence[str | float | None]]) -> str:
    """Return a Markdown table."""
    lines = [header, ["---"] * len(header), *rows]
    return "\n".join(f"| {' | '.join(map(format_value, line))} |" for line in lines)


def wait_for_quiet_machine(measure_percent: Callable[[float], float] = psutil.cpu_percent) -> None:
    """Return once the machine has been idle for a few seconds. Raises TimeoutError."""
    for _ in range(_PATIENCE_SECONDS // _QUIET_SECONDS):
        cores = measure_percent(_QUIET_SECONDS) / 100 * (os.cpu_count() or 1)
        if cores < QUIET_CORES:
            return
        print(f"waiting for an idle machine: other work uses {cores:.1f} cores", file=sys.stderr, flush=True)
    raise TimeoutError(f"the machine is still busy after {_PATIENCE_SECONDS} seconds; stop its other work")


def describe_machine() -> str:
    """Name the release and the hardware."""
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return (
        f"OAH {__version__}, measured on {len(os.sched_getaffinity(0))} cores "
        f"({model[1] if model else platform.machine()}, {psutil.cpu_freq().current / 1000:.1f} GHz) "
        f"with {psutil.virtual_memory().total / 2**30:.0f} GiB and Python {platform.python_version()}."
    )


def bar_chart(title: str, values: Mapping[str, float]) -> str:
    """Return an SVG with one bar per value, longest first. OAH's bars are highlighted."""
    parts = [
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="12" y="24" font-weight="bold">{title}</text>',
    ]
    for row, (name, value) in enumerate(sorted(values.items(), key=lambda item: -item[1])):
        top, width = 40 + 28 * row, round(380 * value / max(values.values()))
        color = "#1f6feb" if name.startswith("OAH") else "#9aa4af"
        parts += [
            f'<text x="190" y="{top + 15}" text-anchor="end">{name}</text>',
            f'<rect x="198" y="{top}" width="{width}" height="20" fill="{color}"/>',
            f'<text x="{204 + width}" y="{top + 15}">{format_value(value)}</text>',
        ]
    attributes = f'width="640" height="{48 + 28 * len(values)}" font-family="sans-serif" font-size="13"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {attributes}>', *parts, "</svg>\n"])


def publish(name: str, report: Report, page: Path = PAGE) -> None:
    """Replace the text between the page's `<!-- NAME -->` and `<!-- /NAME -->` lines."""
    before, opening, rest = page.read_text(encoding="utf-8").partition(f"<!-- {name} -->\n")
    _, closing, after = rest.partition(f"<!-- /{name} -->")
    if not closing:
        raise ValueError(f"{page} has no markers for the section '{name}'")
    page.write_text(f"{before}{opening}\n{report.text}\n\n{closing}{after}", encoding="utf-8")
    if report.plot is not None:
        page.with_name(PLOT_NAME).write_text(report.plot, encoding="utf-8")
