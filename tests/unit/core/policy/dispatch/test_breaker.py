"""Test the rules of the circuit breaker."""

import random
from dataclasses import replace
from datetime import timedelta

import pytest

from oah.core.model.dispatch.breaker import Host, PeerSuccess, TrialPlan, WorkerFault
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.worker import WorkerState, WorkerUse
from oah.core.model.providers.provider_error import ProviderError
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.repositories.repository import GitRepository
from oah.core.model.runs.error_owners import get_fault
from oah.core.policy.dispatch import breaker as policy
from oah.core.policy.dispatch.breaker import Admission, Candidate, Observation, PendingRun, Withdrawal
from oah.core.policy.dispatch.circuits import (
    covers_session,
    describe_fault,
    find_copy_circuit,
    find_provider_circuit,
    find_repository_circuit,
    find_sole_session,
    list_copy_circuits,
)
from tests.support.samples.breakers import DELAY, LANE, RULES, failure_of, session_value, worker_value
from tests.support.samples.run_values import at, run_value


def fail(*names, breaker=None, second=0, session=None, **fields):
    for name in names:
        failure = failure_of(session_value(name, **session or {}), at(second), **fields)
        breaker = policy.add_failure(breaker, failure, at(second))
    return breaker


def is_disproved(breaker, circuit, started_at):
    return policy.add_success(breaker, [circuit], started_at, at(9)) != breaker


def advance(breaker, second, next_session=None, **seen):
    return policy.advance(breaker, Observation(**seen), at(second), lambda: next_session)


OPEN = fail("a", "b", "c")
TRYING = policy.begin_trial(OPEN, "trial", at(30))


@pytest.mark.parametrize(
    ("sessions", "last", "is_open"),
    [
        ("ab", {}, False),
        ("abc", {}, True),
        ("aaa", {}, True),
        ("abc", {"code": "provider_unavailable"}, True),
        ("abc", {"second": 899}, True),
        ("abc", {"second": 900}, False),
        ("abcd", {"second": 900, "code": "provider_unavailable"}, True),
    ],
)
def test_three_recent_failures_open_a_breaker(sessions, last, is_open):
    breaker = fail(sessions[-1], breaker=fail(*sessions[:-1]), **last)
    assert breaker.is_open is is_open


@pytest.mark.parametrize(
    ("fields", "in_scope", "in_general"),
    [
        ({}, True, True),
        ({"env": {"KEY": {"secret": "model-key"}, "TICKET": "7"}}, True, True),
        ({"options": {"model": "other"}}, False, True),
        ({"lane": Lane("gpu", LANE.profile)}, False, True),
        ({"lane": Lane(LANE.pool, "shell")}, False, False),
        ({"workspace_id": "shop"}, False, False),
        ({"env": {"KEY": {"secret": "other"}}}, False, False),
        ({"env": {"KEY": {"secret": "model-key"}, "BASE_URL": "https://gateway.example"}}, False, False),
    ],
)
def test_breaker_covers_only_what_has_failed(fields, in_scope, in_general):
    general = fail("d", breaker=OPEN, session={"options": {"model": "second"}})
    session = session_value("x", **fields)
    assert (covers_session(OPEN, session), covers_session(general, session)) == (in_scope, in_general)


def test_breaker_holds_only_the_session_or_the_settings_that_its_failures_share():
    proxy = {"env": session_value().env | {"HTTP_PROXY": "http://dead.example"}}
    sessions = [session_value("a", **proxy), session_value("x", **proxy), session_value("y")]
    one = fail("a", "a", "a", session=proxy)
    alike = fail("b", breaker=one, session=proxy)
    covered = [
        [covers_session(breaker, each) for each in sessions] for breaker in (one, alike, fail("c", breaker=alike))
    ]
    assert covered == [[True, False, False], [True, True, False], [True, True, True]]
    assert describe_fault(one).endswith("(only session a has failed)")
    assert describe_fault(alike).endswith("(all failed sessions set HTTP_PROXY)")
    assert is_disproved(alike, find_provider_circuit(sessions[2], RULES), at(1))


def test_run_that_fails_again_after_a_success_reopens_nothing():
    closed = policy.add_success(OPEN, [OPEN.circuit], at(1), at(2))
    assert not closed.is_open
    assert fail("a", "b", "c", breaker=closed, second=901) == closed
    assert fail("a", "b", "c", breaker=closed, second=902).is_open
    counted = fail("x", "y", breaker=closed, second=3)
    assert (counted.failures, counted.since) == (2, at(3))
    assert fail("a", breaker=counted, second=3) == counted
    assert policy.add_success(counted, [OPEN.circuit], at(4), at(5)).excused_runs == tuple(
        f"run_{each}" for each in "abcxy"
    )
    assert fail("z", breaker=counted, second=3).is_open


def test_success_leaves_no_record_of_a_breaker_that_never_opened():
    assert policy.add_success(fail("a", "b"), [OPEN.circuit], at(1), at(2)) is None


@pytest.mark.parametrize(("arrival", "start"), [(-9, 900), (50, 900), (100, 1000)])
def test_time_between_holds_is_not_charged(arrival, start):
    assert policy.discount_unheld_time([PendingRun(arrived_at=at(arrival))], at(0), at(100), at(1000)) == at(start)


def test_repository_circuit_joins_one_tokens_repositories_and_spares_finished_clones():
    def circuit(path, secret="token", checkout=None, workspace_id="default", **options):
        options["repository"] = {"url": f"https://git.example/{path}", "secret": secret}
        return find_repository_circuit(session_value(options=options, checkout=checkout, workspace_id=workspace_id))

    assert circuit("a").id == circuit("b").id != circuit("a", secret="other").id
    assert circuit("a").id != circuit("a", workspace_id="shop").id
    assert circuit("a").scope != circuit("b").scope
    assert circuit("a", secret=None).id != circuit("b", secret=None).id
    assert circuit("a", checkout=object()) is None
    assert circuit("a", checkout=object(), auto_publish="branch") == replace(circuit("a"), pushes=True)


def test_pools_share_no_circuit_without_a_key_of_the_session():
    sessions = (session_value(env={}, lane=Lane(pool, "coder")) for pool in ("default", "gpu"))
    assert len({find_provider_circuit(each, RULES).id for each in sessions}) == 2


def test_profile_without_declared_keys_still_tells_keys_apart():
    bad, good = (
        session_value(env={"MY_API_KEY": {"secret": name}, "DB": {"secret": "db"}}) for name in ("bad", "good")
    )
    breaker = replace(OPEN, circuit=find_provider_circuit(bad, ProviderRules()))
    assert breaker.circuit.secrets == ("bad",)
    assert covers_session(breaker, bad) and not covers_session(breaker, good)


def test_only_a_later_success_in_its_scope_ends_a_breaker():
    other_model = find_provider_circuit(session_value(options={"model": "other"}), RULES)
    assert is_disproved(OPEN, OPEN.circuit, at(0))
    assert not is_disproved(OPEN, OPEN.circuit, at(-1))
    assert not is_disproved(OPEN, other_model, at(1))


@pytest.mark.parametrize(
    ("runs", "end"),
    [
        ([(-5000, False)], 1800),
        ([], 0),
        ([(100, False)], 1900),
        ([(0, False), (100, False)], 1800),
        ([(0, True)], 0),
        ([(0, False), (100, True)], 0),
    ],
)
def test_delay_ends_with_the_most_urgent_run_of_a_session(runs, end):
    pending = [PendingRun(arrived_at=at(arrival), has_limit=has_limit) for arrival, has_limit in runs]
    assert policy.find_delay_end(pending, at(0), DELAY) == at(end)


@pytest.mark.parametrize(
    ("breaker", "session", "end", "is_alone", "admission", "returns"),
    [
        (fail("a"), "x", 99, False, Admission.START, False),
        (OPEN, "x", 99, False, Admission.HOLD, True),
        (OPEN, "x", 40, False, Admission.START, False),
        (OPEN, "x", 99, True, Admission.TRY, False),
        (TRYING, "x", 99, True, Admission.TRY, False),
        (TRYING, "x", 99, False, Admission.HOLD, True),
        (TRYING, "trial", 99, False, Admission.TRY, True),
        (TRYING, "trial", 99, True, Admission.TRY, False),
        (TRYING, "trial", 40, False, Admission.TRY, False),
    ],
)
def test_admission_and_return(breaker, session, end, is_alone, admission, returns):
    candidate = Candidate(session_id=session, delay_end=at(end), is_alone=is_alone)
    failure = failure_of(session_value(session), at(40))
    assert policy.admit(breaker, candidate, at(40)) is admission
    assert policy.may_return(breaker, failure, candidate, at(40)) is returns
    assert not policy.may_return(breaker, replace(failure, is_repeatable=False), candidate, at(40))


WAITING = fail("trial", breaker=TRYING)
BACKLOG = {"held_runs": 9, "next_session": "next"}
PENDING = {"pending_trials": {"trial"}}
GONE = "no record"
CLOSED = "closed"


@pytest.mark.parametrize(
    ("breaker", "seen", "second", "trials"),
    [
        (OPEN, BACKLOG, 0, ("next",)),
        (WAITING, BACKLOG, 3, ()),
        (WAITING, BACKLOG, 4, ("next",)),
        (OPEN, BACKLOG, 1000, ("next",)),
        (WAITING, {**BACKLOG, "held_runs": 1}, 1, ("next",)),
        (TRYING, {**BACKLOG, **PENDING, "held_runs": 1}, 31, ("trial",)),
        (WAITING, {**BACKLOG, "secret_changed_at": at(0)}, 1, ()),
        (WAITING, {**BACKLOG, "secret_changed_at": at(1)}, 1, ("next",)),
        (WAITING, {"secret_changed_at": at(1)}, 1, GONE),
        (WAITING, {"secret_changed_at": at(1), "has_unheld_session": True}, 1000, ()),
        (fail("d", breaker=OPEN, second=2), {"secret_changed_at": at(1)}, 3, ()),
        (OPEN, {}, 899, ()),
        (OPEN, {}, 900, GONE),
        (fail("a"), {}, 1, CLOSED),
        (fail("a"), {}, 900, GONE),
        (replace(OPEN, code="repository_not_found"), BACKLOG, 1, ("next",)),
        (TRYING, PENDING, 1000, ("trial",)),
        (TRYING, BACKLOG | PENDING, 31, ("trial",)),
        (TRYING, BACKLOG | PENDING, 32, ("trial", "next")),
        (TRYING, BACKLOG, 31, ()),
        (TRYING, {**PENDING, "is_working": True}, 31, CLOSED),
        (replace(TRYING, follows_work=True), {**PENDING, "is_working": True}, 999, ("trial",)),
    ],
)
def test_leader_advances_a_breaker(breaker, seen, second, trials):
    after = advance(breaker, second, **seen)
    assert (GONE if after is None else after.trials if after.is_open else CLOSED) == trials


def test_secret_that_was_set_gets_one_trial():
    seen = {**BACKLOG, "pending_trials": {"next"}, "secret_changed_at": at(1)}
    trying = advance(replace(OPEN, plan=TrialPlan(at(1800), DELAY)), 2, **seen)
    assert trying.plan == TrialPlan(at(182), policy.COSTLY_INTERVAL, ("next",))
    assert advance(trying, 3, **seen) == trying


def test_refused_pushes_say_nothing_about_a_clone():
    pushes = fail("a", "b", "c", follows_work=True)
    assert not is_disproved(pushes, pushes.circuit, at(1))
    assert is_disproved(pushes, replace(pushes.circuit, pushes=True), at(1))
    assert not fail("d", breaker=OPEN, follows_work=True).follows_work


def test_failure_of_another_run_leaves_the_trial_alone():
    assert fail("late", breaker=TRYING, second=31).plan == TRYING.plan


def test_run_that_starts_when_a_trial_is_due_counts_as_one():
    assert fail("late", breaker=TRYING, second=32).plan == TrialPlan(at(36), timedelta(seconds=4), ("trial",))


@pytest.mark.parametrize("is_repeatable", [True, False])
def test_failed_trial_leaves_the_other_trials_running(is_repeatable):
    both = policy.begin_trial(TRYING, "second", at(32))
    assert fail("trial", breaker=both, second=33, is_repeatable=is_repeatable).trials == ("second",)


def test_closed_breaker_keeps_only_the_runs_that_it_excuses():
    closed = replace(OPEN, plan=None, failures=0, failed_at=at(9), failed_runs=(), excused_runs=OPEN.failed_runs)
    trying = replace(TRYING, outdone=PeerSuccess(at(1)), avoided_host=Host("w.1", LANE))
    assert advance(trying, 9, is_working=True) == replace(closed, rejected_at=None)


def reader(name="s", *, lane=LANE, **fields):
    repository = {"url": "https://git.example/shop", "name": "shop", "reads": ["lib"]} | fields
    return session_value(name, lane=lane, options={"repository": repository})


def fail_copies(*, is_team):
    copied = GitRepository(url="https://git.example/lib", name="lib", secret="git")
    breaker = None
    for name in "abc":
        breaker = fail(name, breaker=breaker, circuit=find_copy_circuit(reader(name), copied, is_team=is_team))
    return breaker


@pytest.mark.parametrize(
    ("session", "needs_team", "needs_grant"),
    [
        pytest.param(reader(), True, True, id="alike"),
        pytest.param(reader(name="t", url="https://git.example/web", reads=["ui", "lib"]), True, True, id="also reads"),
        pytest.param(reader(reads=["ui"]), True, False, id="other grant"),
        pytest.param(reader(lane=Lane("default", "shell")), False, True, id="other profile"),
        pytest.param(
            session_value(options={"repository": {"url": "https://git.example/shop"}}), False, False, id="url"
        ),
        pytest.param(session_value(), False, False, id="no repository"),
    ],
)
@pytest.mark.parametrize("is_team", [True, False])
def test_copys_breaker_concerns_only_the_sessions_that_need_it(session, needs_team, needs_grant, is_team):
    breaker = fail_copies(is_team=is_team)
    is_needed = needs_team if is_team else needs_grant
    assert (breaker.circuit.subject, breaker.circuit.secrets) == ("lib", ("git",))
    assert covers_session(breaker, session) is is_needed
    assert any(is_disproved(breaker, each, at(1)) for each in list_copy_circuits(session)) is is_needed


def test_trial_that_has_lost_its_grant_closes_only_a_copys_breaker():
    [circuit] = list_copy_circuits(reader("trial", reads=[]))
    trying = policy.begin_trial(fail_copies(is_team=False), "trial", at(0))
    assert [is_disproved(each, circuit, at(1)) for each in (trying, TRYING)] == [True, False]


def test_repository_circuit_has_the_id_that_earlier_releases_stored():
    session = session_value(options={"repository": {"url": "https://git.example/a", "secret": "git"}})
    circuit = find_repository_circuit(session)
    assert (circuit.id, find_sole_session(replace(OPEN, circuit=circuit))) == ("brk_2df6ef607e7dff9d3425", "s")


@pytest.mark.parametrize(
    ("is_repeatable", "starts"), [(False, [*range(0, 1800, 180)]), (True, [0, 4, 12, 28, *range(60, 1800, 60)])]
)
def test_trials_are_at_most_three_minutes_apart(is_repeatable, starts):
    breaker = fail("a", "b", "c", is_repeatable=is_repeatable)
    found = []
    for second in range(1800):
        breaker = advance(breaker, second, **BACKLOG)
        if breaker.trials:
            breaker = fail("next", breaker=breaker, second=second, is_repeatable=is_repeatable)
            found.append(second)
    assert found == starts


@pytest.mark.parametrize(("first", "second", "wait"), [(True, False, 180), (False, True, 60)])
def test_latest_failure_decides_how_costly_the_next_trial_is(first, second, wait):
    trying = policy.begin_trial(fail("a", "b", "c", is_repeatable=first), "trial", at(0))
    assert fail("trial", breaker=trying, is_repeatable=second).plan.until == at(wait)


def test_healthy_day_with_a_third_of_the_tasks_failing_opens_no_breaker():
    own = ["exit_nonzero", "check_failed", "run_timeout", "provider_context_too_long", "provider_error", "setup_failed"]
    codes = random.Random(1).choices([None, "provider_unavailable", *own], [665, 2, *[55.5] * 6], k=8640)
    breaker = None
    for number, code in enumerate(codes):
        if code and get_fault(code).circuit:
            breaker = fail(f"s{number}", breaker=breaker, second=10 * number, code=code)
        elif code is None and breaker and is_disproved(breaker, breaker.circuit, at(10 * number - 120)):
            breaker = None
        assert not (breaker and breaker.is_open)
    assert "provider_unavailable" in codes


FAULT = WorkerFault(code="spawn_failed", reason="gone", since=at(0), runs=1)


@pytest.mark.parametrize(
    ("peer", "withdrawal"),
    [
        ({}, Withdrawal.PORTABLE),
        ({"storage_id": "here"}, Withdrawal.ALL),
        ({"pressure": ("load",), "use": WorkerUse.SERVING}, Withdrawal.PORTABLE),
        ({"id": "me.1"}, Withdrawal.NONE),
        ({"pool": "gpu"}, Withdrawal.NONE),
        ({"profiles": ("shell",)}, Withdrawal.NONE),
        ({"cordoned": True}, Withdrawal.NONE),
        ({"draining": True}, Withdrawal.NONE),
        ({"state": WorkerState.STOPPING}, Withdrawal.NONE),
        ({"use": WorkerUse.SPENT}, Withdrawal.NONE),
        ({"pressure": ("disk",)}, Withdrawal.NONE),
        ({"faults": {LANE.profile: FAULT}}, Withdrawal.NONE),
    ],
)
def test_worker_withdraws_only_for_a_healthy_peer(peer, withdrawal):
    assert policy.choose_withdrawal(LANE, "me.1", "here", [worker_value(**peer)]) is withdrawal


@pytest.mark.parametrize(
    ("run", "withdrawal", "is_pinned", "is_single_use", "moves"),
    [
        ({}, Withdrawal.NONE, False, False, False),
        ({}, Withdrawal.PORTABLE, False, False, True),
        ({}, Withdrawal.PORTABLE, True, False, False),
        ({}, Withdrawal.ALL, True, False, True),
        ({"earlier": ["released"] * 9}, Withdrawal.ALL, False, False, True),
        ({"earlier": ["released"] * 10}, Withdrawal.ALL, False, False, False),
        ({"earlier": ["released"] * 3}, Withdrawal.PORTABLE, False, True, False),
        ({"earlier": ["released"] * 3 + ["failed"]}, Withdrawal.PORTABLE, False, True, True),
        ({"started_at": at(0), "deadline_at": at(59)}, Withdrawal.ALL, False, False, False),
        ({"started_at": at(0), "deadline_at": at(60)}, Withdrawal.ALL, False, False, True),
    ],
)
def test_run_moves_only_where_it_loses_nothing(run, withdrawal, is_pinned, is_single_use, moves):
    fields = dict(run)
    earlier = fields.pop("earlier", [])
    assert (
        policy.may_move(run_value(**fields), earlier, withdrawal, is_pinned=is_pinned, is_single_use=is_single_use)
        is moves
    )


def test_breaker_has_the_facts_of_its_latest_failure():
    first = fail("a", follows_work=True)
    assert (first.failures, first.is_general, first.max_delay) == (1, False, DELAY)
    opened = fail("b", "c", breaker=first, second=5)
    expected = replace(
        first,
        circuit=OPEN.circuit,
        plan=TrialPlan(at(5), timedelta(seconds=2)),
        failures=3,
        follows_work=False,
        failed_at=at(5),
        tried_at=at(5),
        rejected_at=at(5),
        failed_runs=("run_a", "run_b", "run_c"),
    )
    assert opened == expected
    later = fail("d", breaker=opened, second=5, code="provider_quota", max_delay=2 * DELAY)
    assert (later.code, later.max_delay) == ("provider_quota", 2 * DELAY)


@pytest.mark.parametrize(
    ("changed", "code"),
    [(None, "provider_authentication"), (0, "provider_authentication"), (1, "provider_unavailable")],
)
def test_rejected_key_stays_the_cause_until_the_secret_changes(changed, code):
    breaker = fail("d", breaker=OPEN, second=2, code="provider_unavailable")
    assert breaker.code == "provider_authentication"
    breaker = advance(breaker, 3, **BACKLOG, secret_changed_at=None if changed is None else at(changed))
    assert fail("e", breaker=breaker, second=4, code="provider_unavailable").code == code


def test_slow_failure_does_not_put_off_the_next_trial():
    trying = policy.begin_trial(fail("a", "b", "c", is_repeatable=False), "trial", at(0))
    failure = failure_of(session_value("trial"), at(5), is_repeatable=False)
    assert policy.add_failure(trying, failure, at(170)).plan == TrialPlan(at(180), policy.COSTLY_INTERVAL)


def test_long_interval_of_an_earlier_release_is_shortened():
    stored = replace(OPEN, plan=TrialPlan(at(1800), DELAY))
    assert advance(stored, 1, **BACKLOG).plan == TrialPlan(at(181), policy.COSTLY_INTERVAL)


@pytest.mark.parametrize(
    ("code", "session", "avoided"),
    [
        ("provider_unavailable", {}, "second.1"),
        ("provider_authentication", {}, "first.1"),
        ("provider_authentication", {"env": {}}, "second.1"),
    ],
    ids=["no answer", "refused secret", "refused login of the worker"],
)
def test_trial_avoids_the_last_worker_whose_failure_may_be_its_own(code, session, avoided):
    first = {"host": Host("first.1", LANE), "session": session}
    assert fail("a", "b", **first).host is None
    opened = fail("a", "b", "c", **first)
    assert opened.host == first["host"]
    assert fail("d", breaker=opened, code=code, host=Host("second.1", LANE), session=session).host.worker_id == avoided


def test_circuit_does_not_depend_on_the_order_of_variables():
    """PostgreSQL reorders the keys of a stored session."""
    env = {"MY_BASE_URL": "https://a.example", "LOGIN": {"secret": "a"}, "TICKET": "1"}
    circuit = find_provider_circuit(session_value(env=env), ProviderRules())
    breaker = replace(OPEN, circuit=replace(circuit, traits=frozenset()))
    assert covers_session(breaker, session_value(env=dict(reversed(env.items()))))
    changes = ({"MY_BASE_URL": "https://b.example"}, {"LOGIN": {"secret": "b"}}, {"TICKET": "2"})
    assert [covers_session(breaker, session_value(env=env | each)) for each in changes] == [False, False, True]


def test_unrelated_secret_does_not_take_a_session_out_of_its_circuit():
    breaker = OPEN
    assert breaker.circuit.workspace_id == "default"
    assert covers_session(breaker, session_value(env={"KEY": {"secret": "model-key"}, "DB": {"secret": "db"}}))


def test_repository_breaker_covers_only_its_repository():
    own, other = (
        session_value(
            options={"repository": {"url": f"https://git.example/{path}", "secret": "git", "api_secret": "api"}}
        )
        for path in "ab"
    )
    breaker = replace(OPEN, circuit=replace(find_repository_circuit(own), traits=frozenset()))
    assert [covers_session(breaker, each) for each in (own, other, session_value())] == [True, False, False]
    assert breaker.circuit.workspace_id == "default"
    assert describe_fault(breaker) == "the git server of https://git.example/a rejects the secret git or api"


@pytest.mark.parametrize(
    ("fields", "fault"),
    [
        ({"session": {"env": {}}}, "rejects the sessions' credential"),
        ({"code": ProviderError.QUOTA}, "has no quota left for the secret model-key"),
        ({"code": ProviderError.RATE_LIMIT}, "limits the rate of the secret model-key"),
        ({"code": ProviderError.UNAVAILABLE}, "is unavailable"),
        ({"code": "provider_error"}, "fails the requests with provider_error"),
        ({"session": {"env": {"B": "1", "A": "1"}}}, "rejects the sessions' credential (all failed sessions set A, B)"),
    ],
)
def test_fault_names_its_cause(fields, fault):
    assert describe_fault(fail("a", "b", **fields)) == f"the model provider of coder {fault}"
