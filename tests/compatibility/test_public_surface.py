"""Everything that a release offered still exists. `record.py` explains the snapshots."""

import pytest

from oah import __version__
from tests.compatibility import surface
from tests.compatibility.deployment import RELEASES
from tests.compatibility.surface import breaking_changes
from tests.compatibility.versions import COMMITS
from tests.support.plugins.warm import warm


def recorded(version: str, section: str) -> list[str]:
    facts = (RELEASES / version / f"{section}.txt").read_text().strip().splitlines()
    assert facts, f"the snapshot of {section} is empty"
    return facts


def assert_compatible(section: str, current) -> None:
    facts = set(current)
    changes = [
        f"{version}: {each}" for version in COMMITS for each in breaking_changes(recorded(version, section), facts)
    ]
    assert not changes, "\n".join(changes)


@pytest.fixture(scope="module")
def http_surface() -> dict[str, set[str]]:
    return surface.http(starter=warm(), lease_seconds=30)


@pytest.mark.parametrize("section", surface.SECTIONS)
def test_released_surface_still_exists(section: str) -> None:
    assert_compatible(section, surface.SECTIONS[section]())


@pytest.mark.process
@pytest.mark.parametrize("section", ["requests", "responses"])
def test_http_api_keeps_released_fields(http_surface: dict[str, set[str]], section: str) -> None:
    assert_compatible(section, http_surface[section])


def test_released_imports_keep_their_signatures() -> None:
    assert_compatible(
        "signatures", surface.python_api({name for version in COMMITS for name in recorded(version, "imports")})
    )


def test_released_error_codes_are_still_in_the_source() -> None:
    """The responses test also provokes the common errors over HTTP."""
    assert_compatible("error_codes", surface.string_literals())


def test_new_migration_needs_a_new_version() -> None:
    migrations = set(surface.migrations())
    assert __version__ not in [version for version in COMMITS if set(recorded(version, "migrations")) != migrations]


def test_removals_and_new_requirements_are_breaking() -> None:
    assert breaking_changes(["f", "g"], ["f", "f requires x"]) == ["added: f requires x", "removed: g"]


def test_additions_and_dropped_requirements_are_compatible() -> None:
    assert breaking_changes(["f", "f requires x"], ["f", "g", "g requires y"]) == []
