"""Response documents for signing in, for starting a session and for the activity overview."""

from typing import Annotated, TypedDict

from oah.core.documents.scalars import Timestamp


class Identity(TypedDict):
    """The caller and its permissions."""

    name: Annotated[str | None, "Name of the API key or the person, or null if authentication is off."]
    actor: Annotated[str, "The name under which the caller's actions are recorded."]
    expires_at: Annotated[Timestamp | None, "When the key or the sign-in expires; null if never."]
    workspace_id: Annotated[str | None, "ID of the key's workspace, or null if it can access all workspaces."]
    scopes: Annotated[list[str], "Scopes of the caller, including implied ones."]


class LoginCode(TypedDict):
    """A one-time code that signs a browser in at `/console/#/login?code=CODE`."""

    code: Annotated[str | None, "The code, or null if authentication is off."]
    expires_in_seconds: Annotated[float, "Time for which the code is valid."]


class Logout(TypedDict):
    """The result of signing out."""

    signed_out: Annotated[bool, "Whether the caller used a browser token. API keys stay valid."]


class AgentOffer(TypedDict):
    """An agent, and what a new session needs besides the workspace's defaults."""

    name: Annotated[str, "Name of the profile."]
    workers: Annotated[int, "Number of live workers that serve it in the pool."]
    proposed: Annotated[bool, "Whether it is the default agent or a recommended way to run a coding agent."]
    secrets: Annotated[list[str], "Stored secrets to pass as variables of the same name."]
    missing_key: Annotated[str | None, "The variable for its key, if neither the defaults nor a secret provide one."]
    permissions: Annotated[str | None, "The level at which it asks the same questions as its program's best profile."]


class ActivityBucket(TypedDict):
    """The runs that ended in one interval."""

    at: Annotated[Timestamp, "Start of the interval."]
    completed: Annotated[int, "Number of runs that completed."]
    failed: Annotated[int, "Number of runs that failed or timed out."]
    mean_wait_seconds: Annotated[float | None, "Mean time from queueing to start, or null if none had started."]


class Activity(TypedDict):
    """Unfinished runs and recent throughput."""

    queued: Annotated[int, "Number of queued runs, including delayed ones."]
    running: Annotated[int, "Number of running runs."]
    waiting: Annotated[int, "Number of runs that wait for a person or a tool."]
    buckets: Annotated[list[ActivityBucket], "Equal intervals, oldest first. The last one is still in progress."]
