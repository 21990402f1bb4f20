"""Response documents for sessions, workspaces and API keys."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from oah.core.documents.changes import Task
from oah.core.documents.results import Checkout, FileWarning, Usage
from oah.core.documents.scalars import Timestamp
from oah.core.options import SessionOptions


class Worktree(TypedDict):
    """A git worktree that serves as a working directory."""

    repo: Annotated[str, "Location of the repository."]
    ref: NotRequired[Annotated[str | None, "Branch, tag or commit to start from."]]


class Hold(TypedDict):
    """A reason why a session starts no runs."""

    reason: Annotated[str, "`backoff`, `paused` or `unkillable`."]
    until: Annotated[Timestamp | None, "End of the hold; null if indefinite."]


class Home(TypedDict):
    """The location of the agent's own session files."""

    mode: Annotated[str, "`local`, `archived` or `shared`."]
    host: Annotated[str | None, "Host that last had the files."]


class WakeState(TypedDict):
    """Whether and when messages start a session's agent."""

    mode: Annotated[Literal["eager", "lazy"], "`eager` starts the agent when a message arrives."]
    run_id: Annotated[str | None, "The wake run in progress."]
    failures: Annotated[int, "Consecutive failed wakes."]
    not_before: Annotated[Timestamp | None, "Earliest time of the next wake."]
    stopped: Annotated[str | None, "Why automatic wakes are disabled."]


class LastRun(TypedDict):
    """The state of a session's newest run."""

    id: Annotated[str, "ID of the run."]
    status: Annotated[str, "Status of the run."]
    error_code: Annotated[str | None, "Code of the run's error."]


class SessionProvider(TypedDict):
    """The provider that a session's variables and bound keys select."""

    kind: Annotated[str, "The profile's name for it, such as `anthropic`, `bedrock` or `foundry`, or else `gateway`."]
    origin: Annotated[str | None, "Its scheme, host and port, if they are known."]


class ConversationSummary(TypedDict):
    """All sessions that have had one key."""

    first_prompt: Annotated[str | None, "The first 200 characters of the first session's oldest input."]
    usage: Annotated[Usage, "Total usage of the sessions."]


class Session(SessionOptions):
    """A conversation with one agent. Its runs execute one at a time."""

    id: Annotated[str, "ID of the session."]
    key: NotRequired[Annotated[str | None, "The caller's name for the session. Absent before release 0.8.0."]]
    workspace_id: Annotated[str, "ID of the workspace."]
    agent: Annotated[str, "Agent profile."]
    pool: Annotated[str, "Name of the worker pool."]
    lane: Annotated[str, "Pool and agent, which select the eligible workers."]
    state: Annotated[Literal["open", "closing", "closed"], "Only an open session accepts runs."]
    title: Annotated[str | None, "Display title."]
    labels: Annotated[dict[str, str], "Labels to filter by."]
    metadata: Annotated[dict[str, Any], "Data supplied by the creator."]
    directory: Annotated[str | None, "The working directory on the worker, once it is known."]
    branch: Annotated[str | None, "The git branch that was checked out when the last run ended."]
    usage: Annotated[Usage, "Total usage of the session's runs."]
    cwd: Annotated[str | None, "Working directory, if one was requested."]
    worktree: Annotated[Worktree | None, "Git worktree that the agent works in."]
    env: Annotated[dict[str, None], "Names of environment variables; values are never returned."]
    provider: Annotated[SessionProvider | None, "The model provider, if the session's variables determine it."]
    own_permissions: Annotated[bool, "Whether the settings of the user of `oah exec` replace `ask` in their runs."]
    queued_count: Annotated[int, "Number of queued runs."]
    event_seq: Annotated[int, "Number of the latest event."]
    holds: Annotated[list[Hold], "Reasons why no run starts."]
    session_ref: Annotated[str | None, "The agent program's own conversation ID."]
    forked_from: Annotated[str | None, "Session whose snapshot this one started from."]
    conversation: Annotated[ConversationSummary | None, "The whole conversation, if the session came from a rewind."]
    first_prompt: Annotated[str | None, "The first 200 characters of the oldest run's input."]
    activity: Annotated[Literal["working", "waiting", "queued", "idle"], "What the session is doing."]
    active_run_id: Annotated[str | None, "The run that is working or waiting."]
    last_run: Annotated[LastRun | None, "The run that executes last, apart from delayed ones."]
    checkout: Annotated[Checkout | None, "Null until a worker has checked out the repository."]
    file_warnings: Annotated[list[FileWarning], "Warnings of the latest run, and the latest loss of files."]
    home: Annotated[Home | None, "Location of the agent's session files."]
    wake: Annotated[WakeState, "Wake mode and backoff."]
    unsettled_messages: Annotated[int, "Messages that are not yet acknowledged."]
    parent_run_id: Annotated[str | None, "Run that created the session."]
    actor: Annotated[str | None, "The creator, such as `person:EMAIL` or `key:ID`; null before release 0.5.0."]
    created_at: Annotated[Timestamp, "Creation time."]
    closed_at: Annotated[Timestamp | None, "When the session was closed."]


class ListedSession(Session):
    """A session in a list."""

    task: NotRequired[Annotated[Task, "Where its work stands. Only a list with `tasks=true` has it."]]


class Screen(TypedDict):
    """The current contents of an agent's terminal."""

    session_id: Annotated[str, "ID of the session."]
    worker_id: Annotated[str, "ID of the worker."]
    run_id: Annotated[str | None, "Run that is using the terminal."]
    attempt: Annotated[int | None, "Attempt of that run."]
    lines: Annotated[list[str], "Text of each row."]
    rows: Annotated[int, "Height in lines."]
    cols: Annotated[int, "Width in characters."]
    cursor: Annotated[dict[str, int], "The cursor's `row` and `column`."]
    alternate: Annotated[bool, "Whether the alternate screen is active."]
    damaged: Annotated[bool, "Whether the screen may be inaccurate."]
    alive: Annotated[bool, "Whether the agent is running."]


class Workspace(TypedDict):
    """A tenant with its own sessions, keys and limits."""

    id: Annotated[str, "ID of the workspace."]
    name: Annotated[str, "Unique name."]
    weight: Annotated[int, "Relative share of capacity under load."]
    max_active_runs: Annotated[int | None, "Limit on concurrent runs."]
    max_queued_runs: Annotated[int | None, "Limit on queued runs."]
    runs_per_minute: Annotated[int | None, "Rate limit for submits."]
    runs_burst: Annotated[int | None, "Number of submits allowed at once."]
    idle_session_days: Annotated[int | None, "Days without a run after which a session closes, even if it has files."]
    recovery_strategy: Annotated[str | None, "Action for runs that lose their worker."]
    recovery_max_attempts: Annotated[int | None, "Limit on recoveries per run."]
    answers: Annotated[list[dict[str, Any]], "Rules that answer agents' questions automatically."]
    worktree: Annotated[Worktree | None, "Default worktree for new sessions."]
    defaults: Annotated[dict[str, Any], "Default fields of new sessions."]
    allowed_hosts: Annotated[list[str] | None, "The most that any of its sessions may reach; null for any host."]
    created_at: Annotated[Timestamp, "Creation time."]


class ApiKey(TypedDict):
    """An API key without its secret."""

    id: Annotated[str, "ID of the key."]
    name: Annotated[str, "Label of the key."]
    workspace_id: Annotated[str | None, "Workspace that the key is bound to; null for all."]
    scopes: Annotated[list[str], "Any of `read`, `run`, `operate`, `manage` and `admin`."]
    created_at: Annotated[Timestamp, "Creation time."]
    expires_at: Annotated[Timestamp | None, "Expiry time; null if never."]
    revoked_at: Annotated[Timestamp | None, "When the key was revoked."]
    person: Annotated[str | None, "The person who signed in, or who created the key, directly or through another key."]
    sign_in: Annotated[str | None, "`console` or `terminal` if the key is that person's sign-in."]


class NewApiKey(ApiKey):
    """An API key with its secret."""

    secret: Annotated[str, "Bearer token, which cannot be retrieved later."]


class Secret(TypedDict):
    """A workspace secret without its value."""

    name: Annotated[str, "Name by which sessions refer to the secret."]
    workspace_id: Annotated[str, "ID of the workspace."]
    origin: Annotated[str | None, "The only place to which the value is sent; null if agents receive it."]
    key_id: Annotated[str, "Fingerprint of the key that encrypts the value."]
    readable: Annotated[bool, "Whether the API has that key."]
    too_short: NotRequired[Annotated[bool, "In a list for a `manage` key, true if the value cannot be masked."]]
    created_at: Annotated[Timestamp, "Creation time."]
    updated_at: Annotated[Timestamp, "When the value was last set."]
    updated_by: Annotated[str, "Actor that last set the value."]


class Reencryption(TypedDict):
    """The result of encrypting all secrets with the current key."""

    count: Annotated[int, "Number of secrets."]


class PoolReservation(TypedDict):
    """The workspaces that may create sessions in a pool."""

    pool: Annotated[str, "Name of the worker pool."]
    workspaces: Annotated[list[str], "Names of the workspaces; empty if the pool is open to all."]
    other_sessions: Annotated[int, "Open sessions that other workspaces created before the reservation."]


class Erasure(TypedDict):
    """The deletion of sessions with everything that they contain."""

    id: Annotated[str | None, "Erasure ID, or null for a dry run."]
    workspace_id: Annotated[str, "ID of the workspace."]
    state: Annotated[
        Literal["planned", "erasing", "erased", "partial"],
        "`erased` once the database and the blob store are clean, or `partial` if `unlisted` sessions remain.",
    ]
    session_ids: Annotated[list[str], "The selected sessions, and those that their agents have created."]
    run_count: Annotated[int, "Number of their runs."]
    unfinished_run_ids: Annotated[list[str], "In a dry run, the runs that only `cancel` lets an erasure end."]
    schedules: Annotated[list[str], "Names of the schedules that are deleted too. Only `POST /v1/erasures` lists them."]
    kept_forks: Annotated[list[str], "The forks that keep a copy of the conversation. Erase them separately."]
    kept_sessions: Annotated[list[str], "The conversation's other sessions, which an erasure by ID leaves."]
    kept_dependents: NotRequired[Annotated[list[str], "The sessions that keep results which their runs waited for."]]
    dry_run_id: NotRequired[Annotated[str, "In a dry run, the ID with which a request confirms it."]]
    unlisted: NotRequired[Annotated[int, "Matches that were left alone, because the confirmed dry run lacks them."]]
    hint: Annotated[str | None, "The command that erases `kept_sessions`, while any of them exists."]
    warning: Annotated[str | None, "Where the database may still keep a copy of deleted rows, and the remedy."]
    created_by: Annotated[str | None, "Actor that started the erasure."]
    created_at: Annotated[Timestamp | None, "When the erasure started."]
    finished_at: Annotated[Timestamp | None, "When it finished."]
