"""uv's record of a build gets the timestamps of a new checkout, and no link is followed to find them."""

import json
import os

import pytest

from oah.adapters.homes.snapshots.format import WORK
from oah.adapters.homes.uv_builds import adopt_build, list_builds

METADATA = ".venv/app-1.dist-info"
RECORD = f"{METADATA}/uv_cache.json"
STALE = {"timestamp": {"secs_since_epoch": 1, "nanos_since_epoch": 0}, "directories": {"src": 1}, "padding": " " * 99}


@pytest.mark.parametrize("linked", [None, "pyproject.toml", "src", ".venv", RECORD])
def test_build_is_adopted_unless_a_link_leads_to_its_files(tmp_path, linked):
    work = tmp_path / "work"
    (work / METADATA).mkdir(parents=True)
    (work / "src").mkdir()
    (work / "pyproject.toml").write_text("[project]")
    (work / RECORD).write_text(json.dumps(STALE, indent=8))
    (work / METADATA / "direct_url.json").write_text(json.dumps({"url": work.as_uri(), "dir_info": {"editable": True}}))
    (tmp_path / "cached").write_text("Tag: py3-none-any")
    os.link(tmp_path / "cached", work / METADATA / "WHEEL")
    [build] = list_builds({WORK: work}, {WORK: [RECORD]})
    assert (build.directory, build.follows_sources) == ("", True)
    if linked:
        (work / linked).symlink_to((work / linked).rename(tmp_path / "outside"))
    adopt_build(build, {WORK: work})
    record = json.loads((work / RECORD).read_text())
    if linked:
        assert record == STALE
    else:
        assert record["directories"]["src"] == (work / "src").stat().st_ino
        assert record["timestamp"]["secs_since_epoch"] == int((work / "pyproject.toml").stat().st_ctime)
