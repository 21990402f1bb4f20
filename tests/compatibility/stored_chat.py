"""Fill a deployment with a Slack thread, a person's budget and a keyed schedule. Releases have these since 0.11.0."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

from oah.client import Client
from tests.compatibility.deployment import Api
from tests.support.harnesses.slack_team import Team
from tests.support.mocks.mock_slack import CHANNEL, MEMBER

SECRET = "scheduled-before-the-upgrade"
KEYED_SESSION = {"key": "ticket-10", "agent": "shell"}
SCHEDULE = "/v1/schedules/reminder"
END = "2"
"""The start of the mark of a run's last post."""


@contextmanager
def open_team(api: Api) -> Iterator[Team]:
    url = str(api.base_url)
    with Client(url, api.headers["Authorization"].removeprefix("Bearer ")) as admin, closing(Team(url, admin)) as team:
        yield team


def write_thread(api: Api) -> dict[str, Any]:
    """Leave a thread with one answered mention, and one that waits in a paused session."""
    with open_team(api) as team:
        slack = team.slack
        team.admin.set_budget(team.workspace, max_tokens=1, per_person=True)
        with team.serve():
            root = slack.mention("echo first &gt; log")
            slack.await_posts(root, END)
            session = team.list_runs()[0]["session_id"]
            team.admin.pause_session(session)
            started = len(slack.list_posts(root, "start"))
            slack.mention("echo second &gt;&gt; log", root)
            slack.await_posts(root, "start", started + 1)
            team.await_passes()
        stored = {"team": slack.team, "root": root, "messages": slack.messages[CHANNEL, root]}
        return stored | {"workspace": team.workspace, "key": team.key["secret"], "session": session}


def restore_thread(team: Team, stored: dict[str, Any]) -> None:
    team.slack.team = stored["team"]
    team.slack.add_user(MEMBER)
    team.slack.messages[CHANNEL, stored["root"]] = [*stored["messages"]]


def write_keyed_schedule(api: Api) -> dict[str, Any]:
    """Let a schedule write its own secret to a file of a conversation that lacks this secret."""
    first = api.call("POST", "/v1/runs", {"session": KEYED_SESSION, "input": "echo opened > log"})
    api.finish(first["id"])
    api.call("PUT", "/v1/secrets/REMINDER", {"value": SECRET})
    session = KEYED_SESSION | {"env": {"REMINDER": {"secret": "REMINDER"}}}
    run = {"input": "echo $REMINDER > secret; echo reminded >> log; cat log"}
    api.create("/v1/schedules", name="reminder", cron="0 3 * * *", paused=True, session=session, run=run)
    fired = api.finish(api.call("POST", f"{SCHEDULE}/trigger")["run_id"])
    return {"session": first["session_id"], "paths": [SCHEDULE, f"/v1/runs/{fired}"]}
