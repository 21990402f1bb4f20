"""The spans of a run."""

from dataclasses import replace

import pytest

from oah.core.model.providers.usage import Usage
from oah.core.model.runs.report import RunReport
from oah.core.model.runs.run import Attempt, RunError, RunStatus, StartReason, Step
from oah.core.model.runs.trace import RunHistory
from oah.core.policy.monitoring.tracing import Sampler, build_spans, parse_sampler
from tests.support.samples.run_values import at, run_value

HALF = "1" * 16 + "8" + "0" * 15
"""A trace ID whose low 64 bits are exactly half of their range."""


def attempt(number, start, end, outcome):
    fields = {"agent": "codex", "home": None, "recording_blob": None, "reason": StartReason.FIRST, "worker_id": "w.1"}
    return Attempt(run_id="run_1", attempt=number, started_at=at(start), ended_at=at(end), outcome=outcome, **fields)


def step(number, attempt, kind, start, end, outcome):
    fields = {"run_id": "run_1", "name": "Bash", "data": {}, "at": at(start), "ended_at": end and at(end)}
    return Step(number=number, attempt=attempt, kind=kind, outcome=outcome, **fields)


def history(attempts=(), steps=(), *, ended=20, **fields):
    return RunHistory(run=run_value(**fields), agent="codex", ended_at=at(ended), attempts=attempts, steps=steps)


def spans_of(history):
    return build_spans(history, sample_ratio=1)


RECOVERED = history(
    [attempt(1, 2, 8, "worker_lost"), attempt(2, 10, 19, "completed")],
    [
        step(1, 1, "tool", 3, None, None),
        step(2, 2, "model", 11, 12, "failed"),
        step(3, 2, "model", 14, 13, "completed"),
    ],
)


@pytest.mark.parametrize(
    ("name", "argument", "expected"),
    [
        ("always_on", "0.2", (1, False)),
        ("ALWAYS_OFF", "", (0, False)),
        ("parentbased_always_off", "", (0, True)),
        ("parentbased_traceidratio", "0.25", (0.25, True)),
        ("traceidratio", "0", (0, False)),
        *(("traceidratio", argument, (1, False)) for argument in ("1.5", "-0.1", "half", "nan")),
        ("other", "0.25", (1, True)),
    ],
)
def test_sampler_is_read_as_the_sdks_read_it(name, argument, expected):
    assert parse_sampler(name, argument) == Sampler(*expected)


@pytest.mark.parametrize(
    ("metadata", "options", "is_sampled"),
    [
        ({"trace_id": HALF}, {"sample_ratio": 0.5}, False),
        ({"trace_id": HALF}, {"sample_ratio": 0.51}, True),
        ({"traceparent": f"00-{HALF}-{'b' * 16}-0b"}, {"sample_ratio": 0}, True),
        ({"traceparent": f"00-{HALF}-{'b' * 16}-1a"}, {"sample_ratio": 1}, False),
        ({"traceparent": f"00-{HALF}-{'b' * 16}-00"}, {"sample_ratio": 1, "follow_parent": False}, True),
    ],
)
def test_callers_decision_comes_before_the_ratio(metadata, options, is_sampled):
    spans = build_spans(history(metadata=metadata), **options)
    assert {each.trace_id for each in spans} == ({int(HALF, 16)} if is_sampled else set())
    if is_sampled:
        assert spans[0].parent_id == (int("b" * 16, 16) if "traceparent" in metadata else None)


def test_spans_cover_each_wait_attempt_and_step():
    spans = spans_of(RECOVERED)
    index = {each.span_id: number for number, each in enumerate(spans)}
    assert [(each.name, index.get(each.parent_id), each.start, each.end, each.failed) for each in spans] == [
        ("run codex", None, at(0), at(20), False),
        ("queued", 0, at(0), at(2), False),
        ("attempt", 0, at(2), at(8), True),
        ("tool", 2, at(3), at(8), False),
        ("queued", 0, at(8), at(10), False),
        ("attempt", 0, at(10), at(19), False),
        ("model", 5, at(11), at(12), True),
        ("model", 5, at(14), at(14), False),
    ]
    assert len(index) == len(spans) and max(index) < 2**64 <= spans[0].trace_id < 2**128


def test_ids_are_stable_and_a_requeued_run_gets_new_spans_in_its_trace():
    first, again, other = map(spans_of, (RECOVERED, replace(RECOVERED, ended_at=at(30)), history(run_id="run_2")))
    assert first == spans_of(RECOVERED)
    assert first[0].trace_id == again[0].trace_id != other[0].trace_id
    assert not {each.span_id for each in first} & {each.span_id for each in again}


def test_run_that_never_started_was_queued_throughout():
    assert [(each.name, each.start, each.end) for each in spans_of(history())[1:]] == [("queued", at(0), at(20))]
    assert spans_of(history(ended=-1))[0].end == at(0)


def test_attributes_are_the_documented_ones():
    report = RunReport(usage=Usage(input_tokens=7, output_tokens=3, cost_usd=0.5))
    run = run_value(status=RunStatus.FAILED, error=RunError("no_reply", "secret"), parent_run_id="run_0", report=report)
    root, _, lost, tool, _, _, model, _ = spans_of(replace(RECOVERED, run=run))
    assert root.failed and root.attributes == {
        "oah.run.id": "run_1",
        "oah.run.parent_id": "run_0",
        "oah.run.class": "interactive",
        "oah.run.status": "failed",
        "oah.session.id": "ses_1",
        "oah.workspace.id": "shop",
        "oah.cost_usd": 0.5,
        "gen_ai.operation.name": "invoke_agent",
        "gen_ai.conversation.id": "ses_1",
        "gen_ai.agent.name": "codex",
        "gen_ai.usage.input_tokens": 7,
        "gen_ai.usage.output_tokens": 3,
        "error.type": "no_reply",
    }
    assert lost.attributes == {
        "oah.attempt.number": 1,
        "oah.attempt.reason": "first",
        "oah.outcome": "worker_lost",
        "oah.worker.id": "w.1",
    }
    names = ("oah.step.name", "oah.outcome", "gen_ai.operation.name", "gen_ai.tool.name")
    assert tool.attributes == dict(zip(names, ("Bash", None, "execute_tool", "Bash"), strict=True))
    assert model.attributes == dict(zip(names, ("Bash", "failed", "chat", None), strict=True))
