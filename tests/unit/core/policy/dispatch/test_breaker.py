"""Test the rules of the circuit breaker."""

import random
from dataclasses import replace

import pytest

from oah.core.model.dispatch.breaker import Counting, Trying, Waiting, WorkerFault
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.worker import WorkerState, WorkerUse
from oah.core.model.providers.provider_error import ProviderError
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.runs.error_owners import get_fault
from oah.core.policy.dispatch import breaker as policy
from oah.core.policy.dispatch.breaker import Admission, Candidate, Observation, PendingRun, TrialProgress, Withdrawal
from oah.core.policy.dispatch.circuits import (
    covers_session,
    describe_fault,
    find_provider_circuit,
    find_repository_circuit,
)
from tests.support.samples.breakers import DELAY, LANE, RULES, failure_of, session_value, worker_value
from tests.support.samples.run_values import at, run_value


def fail(*names, breaker=None, second=0, returns_run=False, session=None, **fields):
    for name in names:
        failure = failure_of(session_value(name, **session or {}), at(second), **fields)
        breaker = policy.add_failure(breaker, failure, at(second), returns_run=returns_run)
    return breaker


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
    assert policy.is_disproved(alike, find_provider_circuit(sessions[2], RULES), at(1))


def test_breaker_knows_whether_one_worker_has_had_all_failures():
    assert (OPEN.sole_worker, fail("d", breaker=OPEN, worker_id="other.1").sole_worker) == ("w.1", None)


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
    assert policy.is_disproved(OPEN, OPEN.circuit, at(0))
    assert not policy.is_disproved(OPEN, OPEN.circuit, at(-1))
    assert not policy.is_disproved(OPEN, other_model, at(1))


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


WAITING = fail("trial", breaker=TRYING, returns_run=True)
BACKLOG = {"held_runs": 9, "next_session": "next"}


@pytest.mark.parametrize(
    ("breaker", "seen", "second", "state"),
    [
        (OPEN, BACKLOG, 0, Trying),
        (WAITING, BACKLOG, 29, Waiting),
        (WAITING, BACKLOG, 30, Trying),
        (OPEN, BACKLOG, 1000, Trying),
        (WAITING, {**BACKLOG, "held_runs": 1}, 1, Trying),
        (WAITING, {**BACKLOG, "secret_changed_at": at(-1)}, 1, Waiting),
        (WAITING, {**BACKLOG, "secret_changed_at": at(1)}, 1, Trying),
        (WAITING, {"secret_changed_at": at(1)}, 1, None),
        (fail("d", breaker=OPEN, second=2), {"secret_changed_at": at(1)}, 3, Waiting),
        (OPEN, {}, 899, Waiting),
        (OPEN, {}, 900, None),
        (fail("a"), {}, 1, Counting),
        (replace(OPEN, code="provider_error"), BACKLOG, 1, None),
        (TRYING, {"trials": {TrialProgress.PENDING}}, 330, Trying),
        (TRYING, {"trials": {TrialProgress.ENDED}}, 31, Waiting),
        (TRYING, {"trials": {TrialProgress.WORKING}}, 31, None),
        (replace(TRYING, follows_work=True), {"trials": {TrialProgress.WORKING}}, 999, Trying),
    ],
)
def test_leader_advances_a_breaker(breaker, seen, second, state):
    after = policy.advance(breaker, Observation(**seen), at(second))
    assert (after and type(after.state)) is state


def test_secret_that_was_set_gets_one_trial():
    seen = Observation(**BACKLOG, trials={TrialProgress.PENDING}, secret_changed_at=at(1))
    trying = policy.advance(WAITING, seen, at(2))
    assert policy.advance(trying, seen, at(3)) == trying


def test_slow_trial_gets_company():
    seen = Observation(**BACKLOG, trials={TrialProgress.PENDING})
    assert [policy.advance(TRYING, seen, at(second)).trials for second in (329, 330)] == [("trial",), ("trial", "next")]


def test_refused_pushes_say_nothing_about_a_clone():
    pushes = fail("a", "b", "c", follows_work=True)
    assert not policy.is_disproved(pushes, pushes.circuit, at(1))
    assert policy.is_disproved(pushes, replace(pushes.circuit, pushes=True), at(1))
    assert not fail("d", breaker=OPEN, follows_work=True).follows_work


def test_failure_of_another_run_leaves_the_trial_alone():
    assert fail("late", breaker=TRYING, second=31).state == TRYING.state


@pytest.mark.parametrize(("returns_run", "trials"), [(False, 3), (True, 17)])
def test_trials_that_cost_a_run_are_rare(returns_run, trials):
    breaker, count = OPEN, 0
    for second in range(1800):
        breaker = policy.advance(breaker, Observation(**BACKLOG), at(second))
        if breaker.trials:
            breaker, count = fail("next", breaker=breaker, second=second, returns_run=returns_run), count + 1
    assert count == trials


def test_healthy_day_with_a_third_of_the_tasks_failing_opens_no_breaker():
    own = ["exit_nonzero", "check_failed", "run_timeout", "provider_context_too_long", "provider_error", "setup_failed"]
    codes = random.Random(1).choices([None, "provider_unavailable", *own], [665, 2, *[55.5] * 6], k=8640)
    breaker = None
    for number, code in enumerate(codes):
        if code and get_fault(code).circuit:
            breaker = fail(f"s{number}", breaker=breaker, second=10 * number, code=code)
        elif code is None and breaker and policy.is_disproved(breaker, breaker.circuit, at(10 * number - 120)):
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
    state = Waiting(at(5), policy.OPENING_INTERVAL)
    first = replace(first, circuit=OPEN.circuit)
    assert opened == replace(first, state=state, failures=3, follows_work=False, failed_at=at(5), tried_at=at(5))
    changes = {"code": "provider_unavailable", "max_delay": 2 * DELAY}
    assert fail("d", breaker=opened, second=5, returns_run=True, **changes) == replace(opened, **changes)


def test_trial_without_a_result_keeps_the_interval():
    trying = policy.begin_trial(OPEN, "trial", at(30))
    assert trying.state == Trying(at(330), policy.OPENING_INTERVAL, ("trial",))
    after = policy.advance(trying, Observation(trials={TrialProgress.ENDED}), at(40))
    assert after.state == Waiting(at(55), policy.OPENING_INTERVAL)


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
    ],
)
def test_fault_names_its_cause(fields, fault):
    assert describe_fault(fail("a", "b", **fields)) == f"the model provider of coder {fault}"
