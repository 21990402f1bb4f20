"""A costly output schema fails only its own request or run."""

import threading
from concurrent.futures import ThreadPoolExecutor, as_completed

import httpx
import pytest

from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.adapters.schemas import evaluator
from oah.errors import InvalidRequest, LimitReached, PayloadTooLarge, Unavailable
from tests.support.agents.scripted_agent import reply
from tests.support.samples.schemas import build_doubling_schema, build_pattern_schema

pytestmark = pytest.mark.expensive

TREE = {"required": ["name"], "properties": {"children": {"items": {"$ref": "#"}}}}


@pytest.fixture
def jobs(monkeypatch):
    """Record each process that starts, and lower its limit on CPU time."""
    started, run = [], evaluator._run_process
    monkeypatch.setattr(evaluator, "_run_process", lambda job, _: (started.append(job), run(job, 1))[1])
    return started


@pytest.fixture
def schemas():
    return evaluator.SchemaEvaluator(PrometheusTelemetry(process="test", version="1"))


def test_costly_validation_fails_only_its_run(site, jobs):
    site.agent.will(reply("{}"), reply('{"name": "a"}'))
    result = site.run(output_schema=build_doubling_schema())
    assert (result["status"], result["code"], result["output"]) == ("failed", "schema_too_complex", "{}")
    assert site.run(output_schema=TREE)["status"] == "completed"
    assert len(jobs) == 4, "one compilation and one validation for each run"


def test_submit_compiles_only_an_unusual_schema_in_a_process_and_only_once(site, jobs):
    def submit(schema):
        site.client.submit(site.session, "x", output_schema=schema, delay=3600)

    site.open_session()
    submit({"type": "object", "properties": {"id": {"pattern": r"^\d{4}$"}}})
    with pytest.raises(PayloadTooLarge):
        submit({"$ref": "#", "title": "x" * 2**21})
    assert jobs == []
    for _ in range(2):
        submit(TREE)
        with pytest.raises(InvalidRequest, match="compiling output_schema needs more than") as refusal:
            submit(build_pattern_schema())
    assert (refusal.value.code, len(jobs)) == ("schema_too_complex", 2)


@pytest.mark.parametrize("schema", [{"type": "obejct"}, {"$ref": "urn:other"}], ids=["plain", "other"])
def test_invalid_schema_is_an_invalid_field(site, schema):
    site.open_session()
    url, key = site.command_env["OAH_API_URL"], site.command_env["OAH_API_KEY"]
    body, headers = {"input": "x", "output_schema": schema}, {"authorization": f"Bearer {key}"}
    response = httpx.post(f"{url}/v1/sessions/{site.session}/runs", json=body, headers=headers, timeout=90)
    assert (response.status_code, response.json()["errors"][0]["field"]) == (422, "body.output_schema")
    assert response.json()["detail"].startswith("body.output_schema: not a valid JSON Schema")


def test_invalid_schema_names_its_place(site):
    site.open_session()
    with pytest.raises(InvalidRequest, match="at /properties/a/required: true is not"):
        site.client.submit(site.session, "x", output_schema={"properties": {"a": {"required": True}}})


def test_memory_is_limited(schemas, monkeypatch):
    monkeypatch.setattr(evaluator, "MEMORY_BYTES", 160 * 2**20)
    monkeypatch.setattr(evaluator, "COMPILE_CPU_SECONDS", 100)
    schemas.check(TREE, "a")
    with pytest.raises(InvalidRequest, match="160 MiB"):
        schemas.check(build_pattern_schema(), "a")


def test_schema_that_refers_to_itself_is_evaluated(schemas):
    schema = {"required": ["a"], "allOf": [{"$ref": "#"}]}
    assert [bool(schemas.validate(schema, text).error) for text in ('{"a": 1}', "{}")] == [False, True]


def test_failure_to_start_a_process_is_not_cached(schemas, monkeypatch):
    with monkeypatch.context() as patch, pytest.raises(Unavailable, match="cannot run the process"):
        patch.setattr("sys.executable", "/nowhere")
        schemas.validate(TREE, "{}")
    assert schemas.validate(TREE, "{}").error == 'at /: "name" is a required property'


def test_busy_workspace_holds_few_threads_and_delays_no_other(schemas, monkeypatch):
    release, run = threading.Event(), evaluator._run_process
    monkeypatch.setattr(
        evaluator, "_run_process", lambda job, limit: (b"slow" in job and release.wait(), run(job, limit))[1]
    )
    with ThreadPoolExecutor(evaluator.MAX_WAITING + 1) as threads:
        try:
            calls = [
                threads.submit(schemas.check, {"title": "slow"}, "heavy") for _ in range(evaluator.MAX_WAITING + 1)
            ]
            assert isinstance(next(as_completed(calls, timeout=60)).exception(), LimitReached)
            schemas.check(TREE, "steady")
        finally:
            release.set()
    assert sum(call.exception() is None for call in calls) == evaluator.MAX_WAITING
