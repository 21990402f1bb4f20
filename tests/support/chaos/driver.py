"""Run a chaos plan, remove all faults and check the resulting state."""

import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path

from oah.errors import Unavailable
from tests.support.chaos.facts import StateInspector, sample_steady_state
from tests.support.chaos.failover import open_failover_environment
from tests.support.chaos.plan import FaultKind, Plan, make_plan
from tests.support.chaos.stage import ChaosEnvironment, open_chaos_environment
from tests.support.chaos.users import ClientResults, Users
from tests.support.checks.ledger import Violation
from tests.support.checks.verdict import find_violations
from tests.support.waiting import eventually

QUIET_WITHIN = 150.0
"""Seconds allowed for the fleet to become idle after faults end: several leases on a loaded machine."""
ANSWERED_WITHIN = 90.0
NOT_REFUSED = {"session_busy"}


@dataclass
class ChaosResult:
    """Result of a chaos run, which passed if `violations` is empty."""

    plan: Plan
    violations: list[Violation] = field(default_factory=list)
    summary: str = ""
    details: list[str] = field(default_factory=list)
    kept: Path | None = None

    def __str__(self) -> str:
        """Format the violations, the plan and the command to reproduce them."""
        wrong = [f"{v.kind} {v.session} {v.detail}" for v in self.violations]
        again = f"again: make chaos-stores SEED={self.plan.seed} SECONDS={self.plan.seconds:g}"
        kept = [f"kept in {self.kept}"] if self.kept else []
        return "\n".join([f"{len(wrong)} violations", *wrong[:40], *self.details, str(self.plan), *kept, again])


def run_seed(seed: int, seconds: float, *, keep: Path | None = None) -> ChaosResult:
    """Generate and run the plan for a seed."""
    return run_plan(make_plan(seed, seconds), keep=keep)


def run_plan(plan: Plan, *, keep: Path | None = None, **settings: str) -> ChaosResult:
    """Run a plan with `settings` applied to every process. On violations, save logs under `keep`."""
    story = ChaosResult(plan)
    began = time.monotonic()
    open_environment = open_failover_environment if plan.replicated else open_chaos_environment
    with open_environment(**settings) as stage:
        try:
            with closing(Users(plan, stage.fleet.url, stage.fleet.key, str(stage.ledger), stage.log)) as users:
                _run_and_check(stage, plan, users, story)
        except BaseException:
            story.violations.append(Violation("driver", "", f"the driver failed: {sys.exc_info()[1]!r}"))
            if not isinstance(sys.exc_info()[1], Exception):
                raise
        finally:
            if story.violations:
                _keep(stage, story, keep)
    if stage.fleet.stubborn:
        story.violations.append(Violation("fleet", "", f"had to be killed at the end: {stage.fleet.stubborn}"))
    story.summary += f", {time.monotonic() - began:.0f} s in all"
    return story


def _run_and_check(stage: ChaosEnvironment, plan: Plan, users: Users, story: ChaosResult) -> None:
    witness = StateInspector(stage)
    _inject_faults(stage, plan, users)
    stage.heal()
    healed = time.monotonic()
    users.finish(within=ANSWERED_WITHIN)
    _retry_unavailable(lambda: stage.fleet.wait_workers(within=60) or True)
    for session in users.client_results.sessions:
        _retry_unavailable(lambda session=session: stage.fleet.client.resume_session(session))
    _end_skewed(stage, plan, witness)
    quiet = _becomes_quiet(witness, story)
    took = time.monotonic() - healed
    if quiet and _requeue_failed(stage, witness):
        quiet = _becomes_quiet(witness, story)
    counts, silent = (
        _retry_unavailable(lambda: sample_steady_state(witness, stage.fleet.client, stage.log)) if quiet else ({}, [])
    )
    if quiet:
        _becomes_quiet(witness, story)
    users.client_results.cancels += [(run, {"result": "removed"}) for run in stage.skewed]
    facts = witness.facts(plan, users.client_results, counts, witness.residue() if quiet else [])
    mine = {row["id"] for row in facts.sessions} & set(users.client_results.sessions)
    story.violations += [v for v in find_violations(facts) if v.kind != "doubled" or v.session in mine]
    story.violations += _client_and_process_violations(stage, users.client_results, silent)
    story.violations += _check_streams(witness, users.client_results)
    statuses = Counter(row["status"] for row in facts.runs if row["session_id"] in mine)
    starts = Counter(row["reason"] for row in facts.attempts)
    story.summary = (
        f"seed {plan.seed}: {len(stage.actions) // 2} harms, {len(users.client_results.runs)} runs {dict(statuses)},"
        f" starts {dict(starts)}, refused {dict(Counter(users.client_results.refused.values()))},"
        f" questions {sum(row['type'] == 'run.waiting_tool' for row in facts.events)},"
        f" quiet {took:.0f} s after healing"
    )
    for session in sorted({violation.session for violation in story.violations if violation.session})[:4]:
        story.details.append(witness.story(session))


def _inject_faults(stage: ChaosEnvironment, plan: Plan, users: Users) -> None:
    """Inject faults on schedule and wait for all to finish."""
    healing = threading.Event()
    stage.begin()
    users.start()
    threads = []
    for action in plan.actions:
        while (left := action.at - stage.now) > 0:
            healing.wait(min(left, 0.2))
            stage.supervise()
        threads.append(threading.Thread(target=stage.harm, args=(action, healing), name=str(action), daemon=True))
        threads[-1].start()
    while stage.now < plan.seconds:
        healing.wait(0.2)
        stage.supervise()
    healing.set()
    for thread in threads:
        thread.join(90)
        if thread.is_alive():
            stage.faults.append(f"never over: {thread.name}")


def _end_skewed(stage: ChaosEnvironment, plan: Plan, witness: StateInspector) -> None:
    """Cancel runs whose delay or retry was timed while the database clock was ahead, so that the fleet can become idle.

    No planned delay or backoff is as long as eight seconds. Each of these runs must name its time as its wait reason.
    """
    if not any(action.harm is FaultKind.SQL_CLOCK for action in plan.actions):
        return
    for row in witness.sql(
        "SELECT id FROM runs WHERE status = 'queued' AND due_at > clock_timestamp() + interval '8 seconds'"
    ):
        reason = str(_retry_unavailable(lambda row=row: stage.fleet.client.run(row["id"])).get("wait_reason"))
        if any(text in reason for text in ("delayed until", "retry scheduled for", "backoff until")):
            stage.log(f"cancelled {row['id']}: {reason}")
            _retry_unavailable(lambda row=row: stage.fleet.client.cancel(row["id"]))
            stage.skewed.add(str(row["id"]))


def _requeue_failed(stage: ChaosEnvironment, witness: StateInspector) -> int:
    """Requeue up to six failed runs and return the count."""
    failed = witness.sql(
        "SELECT id FROM runs WHERE status = 'failed' ORDER BY error_code = 'worker_lost' DESC, id LIMIT 6"
    )
    for row in failed:
        _retry_unavailable(lambda row=row: stage.fleet.client.requeue(row["id"]))
    stage.log(f"queued again by hand: {len(failed)}")
    return len(failed)


def _retry_unavailable[T](call: Callable[[], T]) -> T:
    """Retry a call on `Unavailable`, which stale connections cause after a restart."""
    answers: list[T] = []

    def answered() -> bool:
        try:
            answers.append(call())
        except Unavailable:
            return False
        return True

    eventually(answered, within=ANSWERED_WITHIN, every=0.2, description="the API has its stores again")
    return answers[0]


def _check_streams(witness: StateInspector, client_results: ClientResults) -> list[Violation]:
    """Check that each stream delivered every event once and in order."""
    found = []
    for session, received in client_results.event_numbers.items():
        [row] = witness.sql("SELECT event_seq FROM sessions WHERE id = %s", session)
        wanted = list(range(1, row["event_seq"] + 1))
        with suppress(AssertionError):
            eventually(lambda received=received, wanted=wanted: list(received) == wanted, within=60, every=0.2)
        if list(received) != wanted:
            detail = f"expected events 1 to {len(wanted)} once each, received {received}"
            found.append(Violation("stream", session, detail))
    return found


def _becomes_quiet(witness: StateInspector, story: ChaosResult) -> bool:
    try:
        witness.wait_quiet(within=QUIET_WITHIN)
    except AssertionError:
        for row in witness.open_runs()[:20]:
            story.violations.append(Violation("unquiet", row["session_id"], f"{row['id']} is {row['status']}"))
        for row in witness.sql("SELECT * FROM session_owners"):
            story.violations.append(Violation("unquiet", row["session_id"], f"owned by {row['worker_id']}"))
        return False
    return True


def _client_and_process_violations(
    stage: ChaosEnvironment, client_results: ClientResults, silent: list[str]
) -> list[Violation]:
    """Collect violations from process exits and API responses."""
    found = [Violation("process", "", fault) for fault in stage.faults]
    found += [Violation("answer", "", error) for error in client_results.errors]
    found += [Violation("silent", "", f"{run} waits and does not say why") for run in silent]
    found += [Violation("unanswered", "", f"wish {number} was never answered") for number in client_results.unanswered]
    refused = {number: code for number, code in client_results.refused.items() if code not in NOT_REFUSED}
    return found + [Violation("refused", "", f"wish {number} was refused: {code}") for number, code in refused.items()]


def _keep(stage: ChaosEnvironment, story: ChaosResult, keep: Path | None) -> None:
    with suppress(Exception):
        if keep is not None:
            story.kept = keep / f"seed-{story.plan.seed}"
            stage.keep(story.kept)
            (story.kept / "story.txt").write_text(str(story) + "\n")
    story.details.append("--- what was done\n" + "\n".join(stage.actions))


def main(words: list[str]) -> int:
    """Run consecutive seeds from the arguments `FIRST_SEED SEEDS SECONDS KEEP`. Return 1 if any fails."""
    first, count, seconds, keep = int(words[0]), int(words[1]), float(words[2]), Path(words[3])
    bad = []
    for seed in range(first, first + count):
        story = run_seed(seed, seconds, keep=keep)
        print(f"{'FAILED' if story.violations else 'clean '} {story.summary}", flush=True)
        if story.violations:
            print(story, flush=True)
            bad.append(seed)
    print(f"{count - len(bad)} of {count} clean" + (f", not: {bad}" if bad else ""))
    return 1 if bad else 0
