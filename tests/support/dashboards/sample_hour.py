"""Save the dashboards of an invented hour of work: `python -m tests.support.dashboards.sample_hour DIRECTORY`.

Two workspaces share 24 slots. Eight minutes before the end, the provider begins to reject the key of `shop`.
"""

import random
import sys
import time
from collections import Counter, defaultdict
from pathlib import Path

from tests.support import eventually
from tests.support.dashboards.reader import save_dashboards
from tests.support.servers.prometheus import promtool, run_prometheus

STEP = 15
SECONDS = 3900
FAULT_AT = SECONDS - 480
SLOTS = 24
POOL = 'pool="default"'
CAUSE = "provider_authentication"


def simulate():
    """Yield each second that has a sample, with the value of each series."""
    chance = random.Random(1)
    waiting, running, held = [], [], []
    outcomes = Counter(dict.fromkeys(("completed", "task_failed", "platform_failed"), 0))
    costs = Counter(default=0, shop=0)
    for second in range(0, SECONDS + 1, STEP):
        waiting += [(second, chance.choice(("default", "shop"))) for _ in range(chance.randrange(5))]
        for _, workspace in (each for each in running if each[0] <= second):
            outcomes["task_failed" if chance.random() < 0.03 else "completed"] += 1
            costs[workspace] += chance.uniform(0.05, 0.25)
        running = [each for each in running if each[0] > second]
        while waiting and len(running) < SLOTS:
            arrival, workspace = waiting.pop(0)
            if workspace == "default" or second < FAULT_AT:
                running.append((second + chance.randrange(60, 240), workspace))
            elif outcomes["platform_failed"] < 3:
                outcomes["platform_failed"] += 1
            else:
                held.append(arrival)
        yield second, measure(second, waiting, len(running), held, outcomes, costs)


def measure(second, waiting, running, held, outcomes, costs):
    held_for = second - held[0] if held else 0
    series = {
        "oah_build_info{": 1,
        "oah_leader{": 1,
        "oah_problems{": int(bool(held)),
        "oah_queued_runs{": len(waiting) + len(held),
        "oah_held_runs{": len(held),
        "oah_held_wait_seconds{": held_for,
        "oah_hold_remaining_seconds{": 1800 - held_for if held else 0,
        f"oah_pool_slots{{{POOL},": SLOTS,
        f"oah_pool_idle_slots{{{POOL},": SLOTS - running,
        f"oah_pool_running{{{POOL},": running,
        f"oah_pool_ready{{{POOL},": len(waiting),
        f"oah_pool_oldest_wait_seconds{{{POOL},": second - waiting[0][0] if waiting else 0,
        **{f'oah_finished_runs_total{{{POOL},outcome="{name}",': count for name, count in outcomes.items()},
        **{f'oah_usage_cost_usd_total{{workspace="{name}",': cost for name, cost in costs.items()},
    }
    if failed := outcomes["platform_failed"]:
        series[f'oah_recent_failed_runs{{{POOL},code="{CAUSE}",'] = failed
    if held:
        labels = f'kind="rejected_key",culprit="MODEL_KEY",cause="{CAUSE}",workspace="shop"'
        series[f"oah_problem_runs{{{labels},"] = failed + len(held)
        series['ALERTS{alertname="OahProviderRefuses",alertstate="firing",severity="critical",'] = 1
    return series


def main(directory):
    start = int(time.time()) - SECONDS
    lines = defaultdict(list)
    for second, series in simulate():
        for opening, value in series.items():
            lines[opening].append(f'{opening}oah_deployment="local"}} {value} {start + second}\n')
    directory.mkdir()
    samples = directory / "samples.txt"
    samples.write_text("".join(line for opening in sorted(lines) for line in lines[opening]) + "# EOF\n")
    promtool("tsdb", "create-blocks-from", "openmetrics", samples, directory / "tsdb")
    no_rules = directory / "rules.yml"
    no_rules.write_text("groups: []\n")
    with run_prometheus(directory, [], no_rules) as prometheus:
        eventually(lambda: prometheus.values("oah_leader"), within=60)
        save_dashboards(prometheus, directory / "hour", time.time() - 3600, rate_interval="2m")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
