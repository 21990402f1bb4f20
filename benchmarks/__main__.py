"""Command-line entry point: `python -m benchmarks [NAME] [--quick]`."""

import click

from benchmarks import (
    agent_turns,
    applies,
    changes,
    checkpoints,
    compare,
    consumers,
    density,
    drivers,
    everyday,
    fleet,
    growth,
    idle,
    prompts,
    real_turn,
    releases,
    repositories,
    screens,
    snapshots,
    start_burst,
    turn_costs,
    turns,
)
from benchmarks.readme import update_readme
from benchmarks.report import publish, wait_for_quiet_machine

BENCHMARKS = {
    "agent-turns": agent_turns.measure,
    "applies": applies.measure,
    "changes": changes.measure,
    "checkpoints": checkpoints.measure,
    "compare": compare.measure,
    "consumers": consumers.measure,
    "density": density.measure,
    "drivers": drivers.measure,
    "everyday": everyday.measure,
    "fleet": fleet.measure,
    "growth": growth.measure,
    "idle": idle.measure,
    "prompts": prompts.measure,
    "real-turn": real_turn.measure,
    "releases": releases.measure,
    "repositories": repositories.measure,
    "screens": screens.measure,
    "snapshots": snapshots.measure,
    "start-burst": start_burst.measure,
    "turn-costs": turn_costs.measure,
    "turns": turns.measure,
}
PUBLISHED = ("agent-turns", "changes", "compare", "density", "drivers", "fleet", "prompts", "real-turn")
"""The benchmarks that have a table in the manual. The others only print their results."""


@click.command()
@click.argument("name", type=click.Choice(list(BENCHMARKS)), default="compare")
@click.option("--quick", is_flag=True, help="Check the benchmark with a small workload, and leave the docs unchanged.")
def main(name: str, *, quick: bool) -> None:
    """Run a benchmark. If docs/reference/performance.md has its table, rewrite that and the README's figures."""
    if not quick:
        try:
            wait_for_quiet_machine()
        except TimeoutError as error:
            raise click.ClickException(str(error)) from error
    report = BENCHMARKS[name](quick=quick)
    click.echo(f"{report.text}\n\n{report.comparison}".strip())
    if name in PUBLISHED and not quick:
        publish(name, report)
        update_readme()


if __name__ == "__main__":
    main()
