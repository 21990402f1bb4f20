"""Pytest plugin that orders test files and reduces interpreter overhead.

pytest-xdist distributes files in collection order. Slow files start first, and files that mostly wait are interleaved
with CPU-bound ones. `SECONDS` was measured with `--junitxml` on two cores, five files at a time. It need not be exact.
"""

from __future__ import annotations

import gc
import os
from pathlib import Path

import pytest

SECONDS: dict[str, int] = {
    "process/terminals/test_screen_turns.py": 140,
    "chaos/test_stores_stopped.py": 129,
    "system/agents/test_conformance.py": 400,
    "system/test_cluster.py": 390,
    "system/agents/test_daily_work.py": 300,
    "system/test_repositories.py": 300,
    "system/agents/test_pull_requests.py": 250,
    "system/test_upgrade.py": 350,
    "system/test_bus_operations.py": 150,
    "system/test_routine_operations.py": 150,
    "system/test_damaged_json.py": 120,
    "compatibility/test_upgrade.py": 100,
    "system/test_private_server.py": 100,
    "system/agents/test_team.py": 80,
    "process/fleet/test_snapshots.py": 120,
    "chaos/test_session_files.py": 100,
    "system/test_wheel.py": 200,
    "system/test_monitoring.py": 150,
    "system/test_console.py": 150,
    "system/test_bus_chaos.py": 120,
    "system/agents/test_quick_start.py": 120,
    "process/fleet/test_waiting.py": 78,
    "chaos/test_scenarios.py": 71,
    "chaos/test_seeds.py": 70,
    "chaos/test_stores_lost.py": 69,
    "integration/controller/test_retries.py": 62,
    "chaos/test_stores_alive.py": 58,
    "process/up/test_system.py": 52,
    "process/fleet/test_attach.py": 49,
    "integration/api/test_mail_readers.py": 49,
    "integration/api/test_runs.py": 43,
    "integration/api/test_steps.py": 41,
    "contract/store/maintenance/test_dead_letters.py": 40,
    "integration/gateway/test_mail.py": 39,
    "integration/api/test_events.py": 37,
    "process/terminals/test_pty_loss.py": 36,
    "chaos/test_workers_load.py": 35,
    "integration/controller/test_recovery.py": 35,
    "integration/gateway/test_groups.py": 35,
    "integration/api/test_busy.py": 35,
    "integration/api/test_mailboxes.py": 34,
    "integration/api/test_requeue.py": 33,
    "process/fleet/test_stops.py": 31,
    "integration/api/test_process.py": 31,
    "process/fleet/test_homes.py": 29,
    "process/fleet/test_retries.py": 29,
    "process/fleet/test_jobs_requeue.py": 28,
    "model/test_protocol_memory.py": 27,
    "process/fleet/test_timeouts.py": 27,
    "process/fleet/test_crashes.py": 27,
    "process/terminals/test_terminal_scenarios.py": 27,
    "process/fleet/test_leaders.py": 26,
    "process/fleet/test_messages.py": 26,
    "process/fleet/test_baseline.py": 24,
    "process/terminals/test_screen_plain.py": 24,
    "process/fleet/test_nursery.py": 24,
    "process/agents/test_real_homes.py": 24,
    "chaos/test_stores_clock.py": 23,
    "process/agents/test_timeouts.py": 23,
    "process/fleet/test_webhooks_fleet.py": 23,
    "process/terminals/test_terminal_leaks.py": 23,
    "process/up/test_demo.py": 22,
    "process/fleet/test_cancel.py": 22,
    "integration/controller/test_epochs.py": 21,
    "model/test_mail_machine.py": 20,
    "golden/test_talks.py": 20,
    "contract/store/messaging/test_agent_mail.py": 20,
    "contract/store/test_schedules.py": 20,
    "process/fleet/test_gateway_losses.py": 20,
    "model/test_protocol_servers.py": 20,
    "process/fleet/test_idle.py": 20,
    "contract/store/test_webhooks.py": 19,
    "contract/store/messaging/test_mail.py": 19,
    "process/fleet/test_killers.py": 19,
    "integration/cli/test_repair.py": 19,
    "integration/api/test_schedules.py": 19,
    "integration/recovery/test_matrix.py": 19,
    "integration/api/test_webhooks.py": 19,
    "integration/api/test_messages.py": 18,
    "integration/controller/test_process.py": 18,
    "integration/api/test_pools.py": 18,
    "model/test_broker_machine.py": 18,
    "process/fleet/test_losses.py": 17,
    "chaos/test_stores_edges.py": 17,
    "process/terminals/test_screen_corpus.py": 17,
    "contract/store/messaging/test_mail_groups.py": 17,
    "integration/redis/test_servers.py": 16,
    "process/terminals/test_pty_host.py": 16,
    "contract/store/runs/test_limits.py": 16,
    "model/test_store_machine.py": 15,
    "integration/api/test_client_calls.py": 15,
    "process/fleet/test_schedules_fleet.py": 15,
    "process/fleet/test_agent_mailboxes.py": 14,
    "contract/store/maintenance/test_retention.py": 14,
    "integration/maintenance/test_jobs_rq.py": 14,
    "process/fleet/test_scale_processes.py": 14,
    "contract/store/messaging/test_mail_parallel.py": 14,
    "integration/cli/test_api.py": 14,
    "integration/git/test_worktree_moves.py": 18,
    "architecture/test_tests.py": 13,
    "process/terminals/test_terminal_views.py": 13,
    "integration/maintenance/test_dead_letters.py": 13,
    "model/test_fairness.py": 13,
    "architecture/test_imports.py": 13,
    "process/fleet/test_rollout.py": 13,
    "architecture/test_metrics.py": 12,
    "integration/controller/test_reconcile.py": 12,
    "contract/broker/test_ready_queue.py": 12,
    "process/agents/test_scripted.py": 12,
}
FULL = bool(os.environ.get("OAH_TEST_FULL"))
"""Whether expensive tests run at full size (`make test-full`) instead of a reduced one."""
WAITING = ("chaos", "process")
"""Folders whose files mostly wait."""
FOLDERS = {"chaos": 15, "process": 10, "integration": 4, "model": 4, "contract": 3, "golden": 3}


def pytest_configure(config: pytest.Config) -> None:
    """Keep the file order, allow bytecode caching and disable GC during collection."""
    config.option.loadscopereorder = False
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    if not _only_distributes(config):
        gc.disable()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Put the slowest files first, keeping the test order within each file."""
    files = dict.fromkeys(item.path.relative_to(config.rootpath) for item in items)
    order = _order(list(files))
    items.sort(key=lambda item: order[item.path.relative_to(config.rootpath)])


def pytest_collection_finish(session: pytest.Session) -> None:
    """Freeze collected objects so that the garbage collector skips them."""
    if not _only_distributes(session.config):
        gc.freeze()
        gc.enable()


def _only_distributes(config: pytest.Config) -> bool:
    """Return whether this is the xdist controller process."""
    return bool(config.getoption("numprocesses", default=None)) and not hasattr(config, "workerinput")


def _order(files: list[Path]) -> dict[Path, float]:
    """Map each file to its start time as a fraction of its group's total."""
    found: dict[Path, float] = {}
    for waiting in (True, False):
        group = [path for path in files if (path.parts[1] in WAITING) is waiting] if files else []
        group.sort(key=lambda path: -_seconds(path))
        total, over = sum(_seconds(path) for path in group) or 1, 0
        for path in group:
            found[path] = over / total
            over += _seconds(path)
    return found


def _seconds(path: Path) -> int:
    """Return a file's measured duration, or the default for its folder."""
    if path.parts[0] != "tests":
        return 0
    return SECONDS.get(path.relative_to("tests").as_posix(), FOLDERS.get(path.parts[1], 1))
