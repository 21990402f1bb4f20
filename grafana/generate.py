"""Write the dashboards' JSON and the Helm chart's monitoring files. Run it with `make reference`."""

import json
from pathlib import Path

from grafana.boards import agents, bus, fleet, mail, overview, queues, stores, usage, workers
from grafana.queries import SELECTOR

ROOT = Path(__file__).parents[1]
CHART_FILES = ROOT / "deploy/helm/oah/files"


def render_files() -> dict[Path, str]:
    """Return the content of each generated file."""
    files = {CHART_FILES / "rules.yml": (ROOT / "deploy/prometheus/rules.yml").read_text()}
    for board in (overview, queues, agents, workers, fleet, usage, stores, mail, bus):
        name = f"dashboards/{board.DASHBOARD['uid'].removeprefix('oah-')}.json"
        files[ROOT / "grafana" / name] = files[CHART_FILES / name] = json.dumps(board.DASHBOARD, indent=2) + "\n"
    used = {name for text in files.values() for name, _ in SELECTOR.findall(text)} - {"ALERTS"}
    return files | {CHART_FILES / "used-series.txt": "".join(f"{name}\n" for name in sorted(used))}


if __name__ == "__main__":
    for path, content in render_files().items():
        path.write_text(content)
