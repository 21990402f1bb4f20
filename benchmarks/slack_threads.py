"""Measure the Slack bridge with twenty busy threads: `python -m benchmarks.slack_threads`.

The bridge has its default timings, and Slack is the tests' stand-in. Each thread has one request of 24 seconds.
Its scripted agent starts another tool call every few seconds, so that its status post always needs an edit.
"""

import json
import tempfile
import time
from collections import defaultdict
from contextlib import closing
from dataclasses import fields
from datetime import datetime
from pathlib import Path
from statistics import median

import click

from benchmarks.report import describe_machine, table
from oah.slack.bridge import BridgeConfig
from oah.testing.fleet import Fleet
from tests.support.agents import continuing_agent
from tests.support.harnesses.slack_team import Team
from tests.support.mocks.mock_slack import read_change_link

THREADS = 20
CALLS_PER_MINUTE = 50
"""Slack's limit for `chat.update`, and also for `conversations.replies`."""
_PASS_SECONDS = next(each.default for each in fields(BridgeConfig) if each.name == "pass_seconds")
_STEPS = 8
_STEP_SECONDS = 3
_ARRIVAL_SECONDS = 0.25
_REPLY = "2"
"""The kind of a reply's mark, which starts with a year."""


def measure(team: Team) -> tuple[list[float], dict[str, list[float]]]:
    """Return the seconds from each run's end to its reply, and the times of the calls of each method."""
    slack = team.slack
    calls: dict[str, list[float]] = defaultdict(list)
    posted_at: dict[str, float] = {}
    answer = slack.answer

    def answer_and_record(method: str, token: str, given: dict[str, object]) -> object:
        calls[method].append(time.time())
        if method == "chat.postMessage":
            posted_at[read_change_link(given)] = time.time()
        return answer(method, token, given)

    slack.answer = answer_and_record
    steps = [f"sleep {_STEP_SECONDS} # Step {number}" for number in range(_STEPS)]
    with team.serve(pass_seconds=_PASS_SECONDS):
        roots = []
        for _ in range(THREADS):
            roots.append(slack.mention(json.dumps(steps)))
            time.sleep(_ARRIVAL_SECONDS)
        for root in roots:
            slack.await_posts(root, _REPLY, within=120)
        counted = {method: [*times] for method, times in calls.items()}
    runs = team.list_runs()
    if failed := [each for each in runs if each["status"] != "completed"]:
        raise click.ClickException(f"a run has failed: {failed[0]['error']}")
    ends = {f"oah:{each['id']}:{each['ended_at']}": datetime.fromisoformat(each["ended_at"]) for each in runs}
    return [posted_at[mark] - end.timestamp() for mark, end in ends.items()], counted


@click.command()
def main() -> None:
    """Print the delay of replies, and the use of Slack's limits."""
    env = {f"OAH_WORKER__PRESSURE__{name}": "0" for name in ("LOAD", "MEMORY", "DISK")}
    with tempfile.TemporaryDirectory() as directory:
        continuing_agent.install(Path(directory))
        with (
            Fleet(Path(directory), workers=1, slots=THREADS, lease_seconds=30, env=env, ready_within=180) as fleet,
            closing(Team(fleet.url, fleet.client, agent=continuing_agent.NAME)) as team,
        ):
            delays, calls = measure(team)
    edits, reads = calls["chat.update"], calls["conversations.replies"]
    minutes = (max(calls["chat.postMessage"]) - reads[0]) / 60
    click.echo(
        table(["Delay", "Median, s", "Longest, s"], [["From a run's end to its reply", median(delays), max(delays)]])
    )
    rows = [
        ["Edits", len(edits), len(edits) / minutes, CALLS_PER_MINUTE],
        ["Reads of threads", len(reads), len(reads) / minutes, CALLS_PER_MINUTE],
    ]
    click.echo(f"\n{table(['Calls', 'Total', 'A minute', 'Limit of Slack'], rows)}\n\n{describe_machine()}")


if __name__ == "__main__":
    main()
