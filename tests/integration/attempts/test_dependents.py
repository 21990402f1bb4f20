"""Dependent runs and batches, from the commands to the files that an agent gets."""

import itertools
import json
import shlex
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest
from click.testing import CliRunner

from oah.cli.main import oah
from oah.core.model.providers.usage import Usage
from oah.errors import InvalidRequest, NotFound
from oah.services.dispatch.placement import SessionPlacement
from oah.services.runs import dependents
from oah.services.runs.dependents import SettleDependents
from oah.worker.execution import predecessor_results
from tests.support import eventually
from tests.support.agents.scripted_agent import failure, hold, reply
from tests.support.harnesses.api import EPOCH
from tests.support.harnesses.attempts import AGENT, ENDED

pytestmark = pytest.mark.expensive

SECRET = 'sk-Zq81mVx07LbT4"cRw9HyK2dNf6PgJ3sAe5UoX'


def lead(site):
    """Do one pass of the leader."""
    SettleDependents(site.store, SessionPlacement(site.store, site.resources.broker), site.resources.clock)(EPOCH)


def finish(site):
    """Lead until every run has ended."""
    site.worker or site.start_worker()
    eventually(lambda: lead(site) or all(each["status"] in ENDED for each in site.client.runs()), within=60)


def command(site, line, lines=(), *, status=0, key=None):
    env = site.command_env | ({"OAH_API_KEY": key} if key else {})
    result = CliRunner().invoke(oah, shlex.split(line), "\n".join(map(json.dumps, lines)), env)
    assert result.exit_code == status, result.output
    return result


def submit_batch(site, lines, options=""):
    return command(site, f"run batch - --agent {AGENT} --label b=1 {options}", lines).stdout.split()


def read_results(turn):
    folder = Path(turn.spec.cwd, ".oah-attachments", turn.request.run_id)
    return {each.name: each.read_text() for each in folder.iterdir()}


@pytest.mark.journey
def test_a_pipeline_passes_results_as_files_and_resumes_after_a_failure(site):
    seen = []
    site.agent.will(["echo fixed > app", reply("My plan")], failure("agent_exited"))
    code, review, address = submit_batch(
        site,
        [
            {"name": "code", "input": "Fix", "repository": site.repository(), "metadata": {"task": 7}},
            {"name": "review", "after": "cod*", "input": "Review", "repository": site.repository()},
            {"session": "code", "after": ["review"], "input": "Address"},
        ],
    )
    assert site.client.run(review)["wait_reason"]["run_id"] == code
    assert f"dependents {review}" in " ".join(command(site, f"run show {code}").stdout.split())
    finish(site)
    assert [site.client.run(each)["error"] for each in (code, address)] == [
        None,
        {"code": "predecessor_failed", "message": f"it needs run {review} (failed)"},
    ]
    assert "2200" not in json.dumps([each["due_at"] for each in site.client.runs()])

    site.agent.will(*([lambda turn: seen.append(read_results(turn)), reply(text)] for text in ("Rename it", "Done")))
    command(site, f"requeue {address} {review}")
    finish(site)
    assert (seen[0]["1.txt"], "+fixed" in seen[0]["1.patch"], seen[1]["1.txt"]) == ("My plan", True, "Rename it")
    listed = json.loads(seen[0]["runs.jsonl"])
    assert (listed["id"], listed["status"], listed["metadata"]) == (code, "completed", {"task": 7})
    prompt = site.agent.turns[-1].text
    assert f".oah-attachments/{address}" in prompt and "Rename it" not in prompt
    assert site.client.run(address)["session_id"] == site.client.run(code)["session_id"]
    assert site.client.run(review)["diff"]["files"] == 0


def test_the_far_due_time_appears_in_no_response(site):
    first = site.client.submit(site.client.create_session(AGENT), "First")
    waiting = site.client.submit(site.client.create_session(AGENT), "Next", after=[first], start_timeout=60)
    paths = {"run_id": waiting["id"], "session_id": waiting["session_id"]}
    headers = {"authorization": f"Bearer {site.command_env['OAH_API_KEY']}"}
    with httpx.Client(base_url=site.command_env["OAH_API_URL"], headers=headers) as http:
        routes = [name for name, methods in http.get("/openapi.json").json()["paths"].items() if "get" in methods]
        urls = [each.format_map(paths) for each in routes if set(each.replace("}", "{").split("{")[1::2]) <= {*paths}]
        plain = [each for each in urls if not each.endswith(("events", "stream"))]
        assert len(plain) > 30
        assert [url for url in plain if "2200-01" in http.get(url).text] == []
    assert "2200-01" not in str(site.store.events.list_events(waiting["session_id"], after=0, limit=9))


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"delay": 5}, "delay_seconds"),
        ({"on_busy": "interrupt"}, "takes effect immediately"),
        ({"require_check": True}, "needs a session with a repository"),
    ],
)
def test_a_contradictory_submit_is_refused(site, fields, error):
    session = site.client.create_session(AGENT)
    first = site.client.submit(session, "First")
    with pytest.raises(InvalidRequest, match=error):
        site.client.submit(session, "Next", after=[first], **fields)


def test_after_names_runs_of_the_workspace_once_each(site):
    client = site.client
    first = client.submit(client.create_session(AGENT), "First")
    other = client.create_session(AGENT, workspace=client.create_workspace("other"))
    with pytest.raises(NotFound, match=first["id"]):
        client.submit(other, "Next", after=[first])
    with pytest.raises(InvalidRequest, match="twice"):
        client.submit(first["session_id"], "Next", after=[first, first["id"][-8:]])


def test_a_released_dependent_does_not_start_after_its_predecessor_is_requeued(site):
    first = site.submit()
    site.result(first)
    session = site.client.create_session(AGENT)
    site.client.pause_session(session)
    second = site.client.submit(session, "Next", after=[first])["id"]
    lead(site)
    site.agent.will(hold)
    site.client.requeue(first)
    eventually(lambda: site.agent.held)
    site.client.resume_session(session)
    assert site.result(second)["code"] == "predecessor_failed"
    assert [each.request.run_id for each in site.agent.turns] == [first, first]


def test_results_beyond_the_limit_fail_the_dependent_before_its_turn(site, monkeypatch):
    monkeypatch.setattr(predecessor_results, "MAX_PENDING_BYTES", 1_000)
    site.agent.will(reply("x" * 600), reply("y" * 600))
    *_, last = submit_batch(site, [{"name": 1, "input": "A"}, {"name": 2, "input": "B"}, {"after": "*", "input": "C"}])
    finish(site)
    assert (site.result(last)["code"], len(site.agent.turns)) == ("results_too_large", 2)


def test_no_secret_reaches_a_dependent_or_an_export(site, tmp_path):
    site.client.set_secret("KEY", SECRET)
    nested = json.dumps({"output": json.dumps({"text": SECRET})}) + "\n"
    seen = []
    site.agent.will(
        [lambda turn: turn.program.log(nested), "printenv KEY > app", reply(recording="recordings/first")],
        [lambda turn: turn.program.log('{"turn": 2}\n'), reply(recording="recordings/second")],
        lambda turn: seen.append(read_results(turn)),
    )
    lines = [
        {"name": "a", "input": "A", "repository": site.repository(), "env": {"KEY": {"secret": "KEY"}}},
        {"name": "b", "session": "a", "input": "B"},
        {"after": ["b"], "input": "C"},
    ]
    first, second, _ = submit_batch(site, lines)
    finish(site)
    assert (seen[0]["1.patch"], json.loads(seen[0]["runs.jsonl"])["patch_error"]) == ("", "the patch contains a secret")

    reader = site.client.create_key("reader", workspace="default", scopes=["read"])["secret"]
    out = tmp_path / "out"
    assert "lacks the scope run" in command(site, f"run export {out} --label b=1", key=reader).stderr
    assert list(out.glob("*/transcript.jsonl")) == []
    command(site, f"run export {out} --label b=1")
    transcript = json.loads((out / first / "transcript.jsonl").read_text())
    assert set(json.loads(transcript["output"])["text"]) == {"*"}
    assert (out / second / "transcript.jsonl").read_text() == '{"turn": 2}\n'
    assert (
        json.loads((out / second / "run.json").read_text())["omitted"]["patch.diff"]["code"] == "diff_contains_secret"
    )
    assert [each for each in out.glob("*/*") if SECRET[-12:] in each.read_text()] == []


def test_a_second_export_replaces_only_what_has_changed(site, tmp_path):
    site.agent.default = reply("Same")
    kept, changed = submit_batch(site, ["A", "B"])
    command(site, f"run export {tmp_path}/out")
    assert [each.name for each in (tmp_path / "out" / kept).iterdir()] == ["run.json"]
    finish(site)
    command(site, f"run export {tmp_path}/out")
    (tmp_path / "out" / kept / "output.txt").write_text("untouched")
    site.agent.will(reply("Again"))
    site.client.requeue(changed)
    finish(site)
    command(site, f"run export {tmp_path}/out")
    assert [(tmp_path / "out" / each / "output.txt").read_text() for each in (kept, changed)] == ["untouched", "Again"]


@pytest.mark.parametrize(
    ("fields", "check", "expected"),
    [
        ({}, "false", ("completed", "not_run")),
        ({"require_check": True}, "false", ("failed", "failed")),
        ({"require_check": True}, "true", ("completed", "passed")),
        ({"require_check": True}, None, ("failed", None)),
    ],
)
def test_a_required_check_judges_an_agent_that_does_nothing(site, fields, check, expected):
    site.open_session(repository=site.repository(fix_turns=0, **({"check": check} if check else {})))
    for _ in range(2):
        result = site.run(**fields)
        assert (result["status"], result["check"] and result["check"]["status"]) == expected


def test_a_filter_restarts_each_failure_once_also_in_a_closed_session(site):
    site.agent.will(reply(), failure("agent_exited"))
    _, failed = submit_batch(site, [{"name": "a", "input": "A"}, {"after": "a", "input": "B"}])
    finish(site)
    site.client.close_session(site.client.run(failed)["session_id"])
    assert "1 would be requeued" in command(site, "requeue --label b=1 --start original --dry-run").stdout
    assert f"in place of {failed}" in command(site, "requeue --label b=1 --start original --yes").stdout
    finish(site)
    assert read_results(site.agent.turns[-1])["1.txt"] == "Done."
    for options in ("--start original", ""):
        assert "nothing to requeue" in command(site, f"requeue --label b=1 --yes {options}").stdout
    summary = json.loads(command(site, "run list --label b=1 --summary --json").stdout)
    assert summary["agents"][AGENT]["statuses"] == {"completed": 2, "restarted": 1}


def test_the_total_cost_stops_a_batch_until_one_command_raises_it(site):
    site.start_worker(settings={"worker": {"profiles": (AGENT, "noop")}})
    site.agent.default = reply(usage=Usage(input_tokens=10, output_tokens=5, cost_usd=0.6))
    chain = [{"name": each, "input": "Work", **({"after": each - 1} if each else {})} for each in range(4)]
    options = "--env ANTHROPIC_API_KEY=dummy --total-cost 1 --idempotency-key night"
    runs = submit_batch(site, chain, options)
    finish(site)
    assert [site.result(each)["code"] for each in runs] == [None, None, "usage_limit", "predecessor_failed"]
    assert {site.client.run(each)["class"] for each in runs} == {"interactive"}
    assert [each["status"] for each in site.client.runs(agent="noop")] == ["completed"]
    command(site, "requeue --label b=1 --total-cost 5 --yes")
    finish(site)
    again = command(site, f"run batch - --agent {AGENT} --label b=1 {options} --wait", chain)
    assert again.stdout.split()[::2] == runs
    assert again.stderr.splitlines()[-1].split() == ["all", "4", "4", "completed", "-", "60", "$2.40"]
    assert "nothing to requeue" in command(site, "requeue --label b=1 --total-cost 9 --yes").stdout


def test_the_total_cost_is_set_although_a_worker_starts_its_run_at_once(site, monkeypatch):
    site.start_worker(settings={"worker": {"profiles": (AGENT, "noop")}})
    send, refused = httpx.Client.send, []

    def refuse_first_close(client, request, **options):
        if request.method != "DELETE" or refused:
            return send(client, request, **options)
        refused.append(request)
        return httpx.Response(409, json={"code": "session_busy", "detail": "it has an active run"}, request=request)

    monkeypatch.setattr(httpx.Client, "send", refuse_first_close)
    [run] = submit_batch(site, ["Work"], "--env ANTHROPIC_API_KEY=dummy --total-cost 1")
    holder = site.client.run(site.client.run(run)["parent_run_id"])
    assert (len(refused), site.client.session(holder["session_id"])["state"]) == (1, "closed")
    assert site.result(run)["status"] == "completed"


def test_a_wait_names_each_failure_and_a_restart_names_the_dependents_that_it_leaves(site):
    site.agent.will(failure("agent_exited"))
    lines, options = [{"name": "a", "input": "A"}, {"after": "a", "input": "B"}], "--idempotency-key night"
    first, second = submit_batch(site, lines, options)
    finish(site)
    waited = command(site, f"run batch - --agent {AGENT} --label b=1 {options} --wait", lines, status=1)
    assert "line 1: status is failed (agent_exited)" in waited.stderr
    assert "never started" in command(site, f"requeue {second} --start original", status=4).stderr
    assert f"oah requeue {first}" in command(site, "requeue --label b=1 --start original --yes").stderr


def test_an_interrupted_wait_reports_no_outdated_status(site, monkeypatch):
    send = httpx.Client.send

    def interrupt_waits(client, request, **options):
        if "wait_seconds" in request.url.params:
            raise KeyboardInterrupt
        return send(client, request, **options)

    monkeypatch.setattr(httpx.Client, "send", interrupt_waits)
    result = CliRunner().invoke(oah, ["run", "batch", "-", "--agent", AGENT, "--wait"], '"Work"', site.command_env)
    assert result.stdout.split() == [each["id"] for each in site.client.runs()]
    assert "queued" not in result.stderr


def test_a_recent_ending_is_found_between_two_slow_searches(site, monkeypatch):
    monkeypatch.setattr(dependents, "_RECENT", timedelta(hours=1))
    clock = SimpleNamespace(monotonic=itertools.count().__next__)  # Each search takes a second.
    settle = SettleDependents(site.store, SessionPlacement(site.store, site.resources.broker), clock)
    first, second = submit_batch(site, [{"name": "a", "input": "A"}, {"after": "a", "input": "B"}])
    settle(EPOCH)
    site.client.cancel(first)
    assert settle(EPOCH) < timedelta(seconds=1)
    assert site.client.run(second)["error"]["code"] == "predecessor_failed"


def test_an_empty_export_warns(site, tmp_path):
    assert "no run matches" in command(site, f"run export {tmp_path / 'out'} --label b=typo").stderr


@pytest.mark.parametrize(
    ("lines", "error"),
    [
        ([{"input": "A", "after": "b"}, {"name": "b", "input": "B"}], "line 1: no earlier line has the name 'b'"),
        ([{"name": "a", "input": "A"}, {"input": "B", "after": "[a]"}], "line 2: no earlier line has the name '[a]'"),
        ([{"name": "a", "input": "A"}] * 2, "line 2: line 1 already has the name 'a'"),
        ([{"name": "a", "input": "A"}, {"input": "B", "after": [{}]}], "line 2: expected the name of a line"),
        ([{"name": "code", "input": "A"}, {"input": "B", "session": "cod"}], "line 2: 'cod' is neither"),
        ([{"input": "A", "repository": {"fix_turns": 0}}], "--fix-turns"),
    ],
)
def test_a_wrong_name_submits_nothing(site, lines, error):
    result = CliRunner().invoke(
        oah, ["run", "batch", "-", "--agent", AGENT], "\n".join(map(json.dumps, lines)), site.command_env
    )
    assert error in str(result.exception) + result.output
    assert site.client.sessions() == []


def test_a_line_that_needs_a_refused_line_is_refused(site):
    lines = [{"name": "a", "input": "A", "priority": 999}, {"after": "a", "input": "B"}, {"name": "c", "input": "C"}]
    result = command(site, f"run batch - --agent {AGENT} --delay 1h", [*lines, {"after": "c", "input": "D"}], status=1)
    assert "line 2: it needs the line 'a', which was refused" in result.stderr
    assert [each["input"] for each in site.client.runs()] == ["D", "C"]


def test_steps_show_where_the_time_went(site):
    site.agent.will(lambda turn: turn.start_call("make deploy") and None)
    run = site.submit()
    site.result(run)
    rows = [line.split() for line in command(site, f"run steps {run}").stdout.splitlines()[1:]]
    assert [row[3] for row in rows] == ["queue", "start", "Bash", "total"]
    assert rows[2][-2:] == ["make", "deploy"]
    assert all(rows[index][6].endswith("s") for index in (0, 1, 3))
