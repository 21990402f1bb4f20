"""The pages that introduce OAH stay short, and their figures and names stay true."""

import re

import pytest

from oah.core import documents
from tests.support.source import PACKAGE, ROOT

ARCHITECTURE = (ROOT / "docs/explanation/architecture.md").read_text()
TERMS = (ROOT / "docs/reference/queue-terms.md").read_text()
SUBJECTS = re.findall(r"^\| ([\w ]+) \| ([\d,]+) \| (`oah[^|]*) \|", ARCHITECTURE, re.MULTILINE)


def count_lines(directory):
    paths = (each for each in directory.rglob("*") if each.suffix in (".py", ".lua", ".sh"))
    return sum(each.read_text().count("\n") for each in paths)


def count_subject(packages):
    return sum(count_lines(ROOT / each) for each in re.findall("`(.*?)`", packages))


@pytest.mark.parametrize(("lines", "packages"), [each[1:] for each in SUBJECTS], ids=[each[0] for each in SUBJECTS])
def test_size_of_a_subject_is_roughly_right(lines, packages):
    assert int(lines.replace(",", "")) == pytest.approx(count_subject(packages), rel=0.15, abs=700)


def test_share_of_the_queue_is_roughly_right():
    [share] = re.findall(r"(\d+)% of the source", ARCHITECTURE)
    queue = sum(count_subject(packages) for name, _, packages in SUBJECTS if name in ("Dispatch", "Recovery"))
    assert int(share) == pytest.approx(100 * queue / count_lines(PACKAGE), abs=1)


def test_terms_name_existing_signals_and_settings():
    signals = set(re.findall(r"`([a-z]+[A-Z]\w+)`", TERMS))
    assert (len(signals), signals - documents.QueueHealth.__annotations__.keys()) == (21, set())
    page = (ROOT / "docs/reference/settings.md").read_text().lower()
    settings = re.findall(r"`(OAH_\w+|\w+_(?:worker|reserve|seconds|ratio|window))`", TERMS)
    assert [each for each in settings if f"{each.lower()}`" not in page] == []


def test_readme_is_short():
    assert len((ROOT / "README.md").read_text().split()) < 950
