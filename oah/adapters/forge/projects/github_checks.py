"""Read the CI jobs of a commit on GitHub.

A fine-grained personal token cannot use the Checks API of a private repository. It gets the jobs of GitHub Actions
instead, which have the same fields. GitHub reports a job that exceeded its time limit as cancelled.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Any
from urllib.parse import quote

from oah.adapters.forge.client import ForgeRefusal
from oah.adapters.forge.projects.api import ProjectApi, parse_time
from oah.core.model.forge import Check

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
            return [_read_check_run(api, each) for each in api.pages(f"{commit}/check-runs", within="check_runs")]
        except ForgeRefusal as error:
            if error.status != 403:
                raise
    api.memory.without_checks.discard(key)  # If Actions are refused too, the next poll tries both again.
    runs = api.pages("actions/runs", within="workflow_runs", head_sha=api.get(f"{commit}/status")["sha"])
    latest = {(each["workflow_id"], each["event"]): each for each in sorted(runs, key=lambda each: int(each["id"]))}
    checks = [check for run in latest.values() for check in _list_workflow_jobs(api, int(run["id"]))]
    api.memory.without_checks.add(key)
    return checks


def _read_check_run(api: ProjectApi, run: Any) -> Check:
    check = _read_job(run)
    if (run.get("app") or {}).get("slug") != "github-actions":
        return replace(check, job=None)
    notes = api.pages(f"check-runs/{check.job}/annotations") if run["conclusion"] == "cancelled" else ()
    reason = next((each["message"] for each in notes if _TIMED_OUT in (each["message"] or "")), None)
    return check if reason is None else replace(check, state="failed", description=str(reason))


def _list_workflow_jobs(api: ProjectApi, run_id: int) -> list[Check]:
    """This API does not say why a job was cancelled. It counts as hung unless another job's failure explains it."""
    jobs = list(api.pages(f"actions/runs/{run_id}/jobs", within="jobs"))
    is_explained = any(each["conclusion"] in _FAILURES for each in jobs)
    return [
        replace(_read_job(each), state="failed", description=_MAY_HAVE_TIMED_OUT)
        if not is_explained and _was_interrupted(each)
        else _read_job(each)
        for each in jobs
    ]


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
