"""Let commands and the SDK find a running `oah up`."""

import json
import os
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from oah.files import locks
from oah.runtime.project_data import find_project, locate_data

_FILENAME = "up.json"


@contextmanager
def publish_settings(data_dir: Path, settings: Mapping[str, Any]) -> Generator[None]:
    """Publish settings, which must not contain credentials, until the block or the process ends."""
    with (data_dir / _FILENAME).open("w", encoding="utf-8") as file:
        json.dump(settings, file)
        file.flush()
        locks.lock(file)
        yield


def read_published_settings(data_dir: Path) -> dict[str, Any]:
    """Return the settings of the running `oah up`, if any. An unlocked file is left over from an earlier one."""
    try:
        with (data_dir / _FILENAME).open(encoding="utf-8") as file:
            if not locks.try_lock(file, shared=True):
                return dict(json.load(file))
    except OSError, ValueError:
        pass
    return {}


def find_data_dir() -> Path:
    """Return the data of the nearest project with an `oah up` of this user, or else that of the current project."""
    for directory in (Path.cwd(), *Path.cwd().parents):
        data_dir = locate_data(directory)
        if read_published_settings(data_dir) and data_dir.stat().st_uid == os.geteuid():
            return data_dir
    return locate_data(find_project())
