"""Run Prometheus and promtool from Debian's `prometheus` package."""

import math
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx
import yaml

from oah.cli.supervisor.stack import free_port
from tests.support.source import ROOT

RULES = ROOT / "deploy" / "prometheus" / "rules.yml"


def promtool(*arguments: str | Path, stdin: str = "") -> str:
    """Run promtool, assert that it succeeds, and return its output."""
    result = subprocess.run(["promtool", *arguments], input=stdin, text=True, capture_output=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


@dataclass
class Prometheus:
    """Query client. Errors are assertion failures, so that `eventually` retries while the server starts."""

    http: httpx.Client

    def get(self, path: str, **parameters: str) -> dict:
        try:
            response = self.http.get(path, params=parameters)
        except httpx.TransportError as error:
            raise AssertionError(f"Prometheus is unreachable: {error}") from error
        assert response.is_success, response.text
        return response.json()["data"]

    def series(self, query: str) -> list[tuple[dict[str, str], float]]:
        """Return the labels and the value of each result of an instant query."""
        return [(each["metric"], float(each["value"][1])) for each in self.get("query", query=query)["result"]]

    def values(self, query: str) -> list[float]:
        """Return the values of an instant query, without NaN, which Grafana shows as no data."""
        return [value for _, value in self.series(query) if math.isfinite(value)]

    def alerts(self) -> set[str]:
        """Return the names of pending and firing alerts."""
        return {alert["labels"]["alertname"] for alert in self.get("alerts")["alerts"]}


@contextmanager
def run_prometheus(
    directory: Path, ports: Sequence[int], rules: Path = RULES, *, interval: str = "1s"
) -> Iterator[Prometheus]:
    """Scrape local ports with the example configuration's static job and rules."""
    job = yaml.safe_load(RULES.with_name("prometheus.yml").read_text())["scrape_configs"][0]
    job["static_configs"][0]["targets"] = [f"127.0.0.1:{port}" for port in ports]
    intervals = {"scrape_interval": interval, "evaluation_interval": interval}
    config = directory / "prometheus.yml"
    config.write_text(yaml.safe_dump({"global": intervals, "rule_files": [str(rules)], "scrape_configs": [job]}))
    address = f"127.0.0.1:{free_port()}"
    options = [f"--config.file={config}", f"--storage.tsdb.path={directory}/tsdb", f"--web.listen-address={address}"]
    with (
        httpx.Client(base_url=f"http://{address}/api/v1/", timeout=60, trust_env=False) as http,
        subprocess.Popen(["prometheus", "--log.level=warn", *options]) as server,
    ):
        try:
            yield Prometheus(http)
        finally:
            server.kill()
