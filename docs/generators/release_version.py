"""Copy `oah.__version__` into the chart, the manifests and the docs. `make reference` runs this."""

import re

from oah import __version__
from tests.support.source import ROOT, files

COPY = re.compile(r"(\boah(?:-agents)?:|newTag: |^version: |^appVersion: |currently OAH )\d+\.\d+\.\d+", re.MULTILINE)


def outdated():
    """Yield each file that names another version, with its corrected text."""
    manifests = files(".yaml", ".yml", under=ROOT / "deploy")
    for path in (*manifests, *files(".md", under=ROOT / "docs"), ROOT / "SECURITY.md"):
        text = path.read_text()
        if (current := COPY.sub(rf"\g<1>{__version__}", text)) != text:
            yield path, current


if __name__ == "__main__":
    for path, text in outdated():
        path.write_text(text)
