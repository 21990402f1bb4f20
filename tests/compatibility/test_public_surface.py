"""Everything that release 0.1.0 offered still exists. `record.py` explains the snapshots."""

import pytest

from tests.compatibility import surface
from tests.compatibility.deployment import RELEASE
from tests.compatibility.surface import breaking_changes
from tests.support.warm import warm


def assert_compatible(section: str, current) -> None:
    released = (RELEASE / f"{section}.txt").read_text().strip().splitlines()
    assert released, f"the snapshot of {section} is empty"
    changes = breaking_changes(released, current)
    assert not changes, "\n".join(changes)


@pytest.fixture(scope="module")
def http_surface() -> dict[str, set[str]]:
    return surface.http(starter=warm())


@pytest.mark.parametrize("section", surface.SECTIONS)
def test_released_surface_still_exists(section: str) -> None:
    assert_compatible(section, surface.SECTIONS[section]())


@pytest.mark.process
@pytest.mark.parametrize("section", ["requests", "responses"])
def test_http_api_keeps_released_fields(http_surface: dict[str, set[str]], section: str) -> None:
    assert_compatible(section, http_surface[section])


def test_released_imports_keep_their_signatures() -> None:
    assert_compatible("signatures", surface.python_api((RELEASE / "imports.txt").read_text().split()))


def test_released_error_codes_are_still_in_the_source() -> None:
    """The responses test also provokes the common errors over HTTP."""
    assert_compatible("error_codes", surface.string_literals())


def test_removals_and_new_requirements_are_breaking() -> None:
    assert breaking_changes(["f", "g"], ["f", "f requires x"]) == ["added: f requires x", "removed: g"]


def test_additions_and_dropped_requirements_are_compatible() -> None:
    assert breaking_changes(["f", "f requires x"], ["f", "g", "g requires y"]) == []
