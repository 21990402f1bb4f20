"""Measure the delay that the recovery strategy `requeue_safe` adds to a tool call: `python -m benchmarks.held_calls`.

Two warm sessions of each real agent alternate turns of ten calls, with and without the strategy. The model answers at
once.
"""

import tempfile
import time
from pathlib import Path
from statistics import median

import click

from benchmarks.deployment import TIMEOUT_SECONDS, deploy
from benchmarks.report import describe_machine, table
from oah.adapters.mock_model import mock_model
from tests.support.agents import real_agents

AGENTS = ("claude-code-direct", "codex-direct")
STRATEGIES = ("requeue_running", "requeue_safe")
CALLS = 10


def measure_call(agent: str, rounds: int) -> list[float]:
    """Return the median milliseconds for each call under each strategy, without the turn that starts the agent."""
    program = real_agents.PROGRAMS[real_agents.program_of(agent)]
    samples: dict[str, list[float]] = {strategy: [] for strategy in STRATEGIES}
    with tempfile.TemporaryDirectory() as directory, mock_model(pause_seconds=0) as model, deploy() as deployment:
        env = real_agents.environment(agent, model.url, Path(directory))
        client = deployment.client
        with deployment.worker(2, agent, PATH=env["PATH"]):
            sessions = {strategy: client.create_session(agent, env=env, permissions="all") for strategy in STRATEGIES}
            for _ in range(rounds + 1):
                for strategy, session in sessions.items():
                    prompt = model.plan(*[program.call_shell("true", escalate=False)] * CALLS, "Done.")
                    began = time.perf_counter()
                    run = client.submit(session, f"Work. {prompt}", recovery={"strategy": strategy})
                    if error := client.wait(run, timeout=TIMEOUT_SECONDS)["error"]:
                        raise click.ClickException(f"the turn failed: {error['message']}")
                    samples[strategy].append(1000 * (time.perf_counter() - began) / CALLS)
    return [median(samples[strategy][1:]) for strategy in STRATEGIES]


@click.command()
@click.option("--rounds", type=click.IntRange(1), default=10, help="Number of measured turns for each strategy.")
def main(rounds: int) -> None:
    """Print the time of a call with and without `requeue_safe`."""
    rows: list[list[str | float]] = []
    for agent in AGENTS:
        usual, safe = measure_call(agent, rounds)
        rows.append([agent, usual, safe, safe - usual])
    click.echo(f"{table(['Agent', 'Default, ms', '`requeue_safe`, ms', 'Added, ms'], rows)}\n\n{describe_machine()}")


if __name__ == "__main__":
    main()
