"""Read the CI jobs of a commit on GitHub.

A fine-grained personal token cannot use the Checks API of a private repository. It gets the jobs of GitHub Actions
instead, which have the same fields. GitHub reports a job that exceeded its time limit as cancelled.

Each event starts a new workflow run, and each workflow can have a job of the same name. A commit's result is that of
the latest job of each workflow, event and name.
"""

import itertools
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from typing import Any
from urllib.parse import quote

from oah.adapters.forge.client import ForgeRefusal
from oah.adapters.forge.projects.api import ProjectApi, name_place, parse_time
from oah.core.model.forges.forge import Check

_ACTIONS = "github-actions"
_MAX_ANNOTATIONS = 100
_FAILURES = ("failure", "timed_out")
_TIMED_OUT = "exceeded the maximum execution time"
_SHORTEST_LIMIT = timedelta(minutes=1)
_MAY_HAVE_TIMED_OUT = "The job was cancelled while it ran. GitHub reports an exceeded time limit in this way."


def list_jobs(api: ProjectApi, revision: str) -> list[Check]:
    """Return the check runs of a commit or branch. If the token cannot read them, return its GitHub Actions jobs."""
    commit = f"commits/{quote(revision, safe='')}"
    key = (api.url, api.token)
    if key not in api.memory.without_checks:
        try:
            return _list_check_runs(api, commit)
        except ForgeRefusal as error:
            if error.status != 403:
                raise
    api.memory.without_checks.discard(key)  # If Actions are refused too, the next poll tries both again.
    runs = api.pages("actions/runs", within="workflow_runs", head_sha=api.get(f"{commit}/status")["sha"])
    latest = {(each["workflow_id"], each["event"]): each for each in sorted(runs, key=lambda each: int(each["id"]))}
    checks = [*_list_workflow_jobs(api, run) for run in latest.values()]
    api.memory.without_checks.add(key)
    return checks


def _list_check_runs(api: ProjectApi, commit: str) -> list[Check]:
    runs = sorted(api.pages(f"{commit}/check-runs", within="check_runs"), key=lambda each: int(each["id"]))
    jobs = [each for each in runs if _name_app(each) == _ACTIONS]
    workflows = _find_workflow_runs(api, jobs[0]["head_sha"]) if jobs else {}
    latest = {}
    for run in runs:
        suite = (run["check_suite"] or {}).get("id")
        if _name_app(run) != _ACTIONS:
            workflow, event = _name_app(run), None
        elif suite in workflows:
            workflow, event = _name_workflow(workflows[suite]), workflows[suite]["event"]
        else:  # Without its workflow, a job cannot be known to replace another one.
            workflow, event = "", suite
        latest[workflow, event, run["name"]] = run
    return [replace(_read_check_run(api, run), workflow=workflow) for (workflow, _, _), run in latest.items()]


def _find_workflow_runs(api: ProjectApi, commit_id: str) -> dict[int, Any]:
    """Return a commit's workflow runs by their check suites, or none if the token may not read them."""
    key = (api.url, api.token)
    if key in api.memory.without_workflows:
        return {}
    try:
        runs = api.pages("actions/runs", within="workflow_runs", head_sha=commit_id)
        return {each.get("check_suite_id"): each for each in runs}
    except ForgeRefusal as error:
        if error.status != 403:
            raise
    api.memory.without_workflows.add(key)
    return {}


def _read_check_run(api: ProjectApi, run: Any) -> Check:
    check = _read_job(run)
    is_job = _name_app(run) == _ACTIONS
    may_have_failed = check.state == "failed" or (is_job and run["conclusion"] == "cancelled")
    pages = api.pages(f"check-runs/{check.job}/annotations") if may_have_failed else ()
    notes = [each for each in itertools.islice(pages, _MAX_ANNOTATIONS) if each["message"]]
    reason = next((each["message"] for each in notes if _TIMED_OUT in each["message"]), None)
    if is_job and reason is not None:
        check = replace(check, state="failed", description=str(reason))
    # GitHub Actions attributes its notes about the whole job to the directory `.github`.
    remarks = (f"{name_place(e['path'], e['start_line'])}: {e['message']}" for e in notes if e["path"] != ".github")
    return replace(check, annotations=tuple(remarks), job=check.job if is_job else None)


def _list_workflow_jobs(api: ProjectApi, run: Any) -> Iterator[Check]:
    """Yield the jobs of a GitHub Actions workflow run as checks.

    The API does not say why a job was cancelled. Such a job counts as hung, and so as failed, unless another job's
    failure explains it.
    """
    jobs = list(api.pages(f"actions/runs/{int(run['id'])}/jobs", within="jobs"))
    is_explained = any(each["conclusion"] in _FAILURES for each in jobs)
    for job in jobs:
        check = replace(_read_job(job), workflow=_name_workflow(run))
        is_hung = not is_explained and _was_interrupted(job)
        yield replace(check, state="failed", description=_MAY_HAVE_TIMED_OUT) if is_hung else check


def _name_app(run: Any) -> str:
    return str((run.get("app") or {}).get("slug") or "")


def _name_workflow(run: Any) -> str:
    """Return the workflow's file, without a revision. A run's name can differ for each event."""
    return str(run["path"]).partition("@")[0]


def _was_interrupted(job: Any) -> bool:
    if job["conclusion"] != "cancelled" or not (job.get("steps") and job["completed_at"]):
        return False
    return parse_time(job["completed_at"]) - parse_time(job["started_at"]) >= _SHORTEST_LIMIT


def _read_job(job: Any) -> Check:
    output = job.get("output") or {}
    return Check(
        name=str(job["name"]),
        state="pending" if job["status"] != "completed" else "failed" if job["conclusion"] in _FAILURES else "passed",
        description="\n".join(str(output[name]) for name in ("title", "summary", "text") if output.get(name)),
        url=str(job["html_url"] or ""),
        finished_at=parse_time(job["completed_at"]) if job["completed_at"] else None,
        job=int(job["id"]),
    )
