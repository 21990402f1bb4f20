"""Response documents for schedules, watched repositories and webhooks."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from oah.core.documents.scalars import RunStatus, Timestamp


class Schedule(TypedDict):
    """A schedule that submits runs at fixed times or for webhooks."""

    id: Annotated[str, "ID of the schedule."]
    workspace_id: Annotated[str, "ID of the workspace."]
    name: Annotated[str, "Name, unique within the workspace."]
    cron: Annotated[str, "Cron expression, or `@webhook`."]
    timezone: Annotated[str, "IANA time zone of the expression."]
    overlap: Annotated[Literal["skip", "queue", "cancel_previous"], "Action if the previous run is unfinished."]
    session_id: Annotated[str | None, "Session that receives every run."]
    session: Annotated[dict[str, Any] | None, "Template for a new session per run."]
    change: Annotated[str | None, "Name of the change that each firing runs."]
    run: Annotated[dict[str, Any], "Template for each run."]
    webhook: Annotated[dict[str, Any] | None, "The `secret`, `key_from` and `max_per_hour` of its webhook."]
    webhook_path: Annotated[str | None, "Path on the API to which a sender posts that webhook."]
    paused: Annotated[bool, "Whether the schedule is paused."]
    next_at: Annotated[Timestamp | None, "Next fire time."]
    last_at: Annotated[Timestamp | None, "Latest fire time."]
    created_by: Annotated[str, "Actor that created it."]
    created_at: Annotated[Timestamp, "Creation time."]
    updated_at: Annotated[Timestamp, "Time of the latest change."]


class SchedulePreview(TypedDict):
    """The meaning of a cron expression."""

    cron: Annotated[str, "Cron expression."]
    timezone: Annotated[str, "IANA time zone of the expression."]
    told: Annotated[str, "The expression in words."]
    times: Annotated[list[Timestamp], "Next fire times."]


class Firing(TypedDict):
    """The outcome of one fire time or delivery."""

    fire_at: Annotated[Timestamp, "Scheduled time, or the time of the delivery."]
    outcome: Annotated[
        Literal["submitted", "skipped", "missed", "refused", "triggered", "repeated", "ignored"],
        "Result of the firing.",
    ]
    run_id: Annotated[str | None, "The submitted run."]
    run_status: NotRequired[Annotated[RunStatus, "Present status of that run. Only a schedule's history has it."]]
    detail: Annotated[str | None, "Explanation of the result."]
    at: Annotated[Timestamp, "When it was processed."]


class Watch(TypedDict):
    """A repository whose issues, reviews and checks start runs."""

    repository: Annotated[str, "Name of the stored repository."]
    workspace_id: Annotated[str, "ID of the workspace."]
    session: Annotated[dict[str, Any], "Overrides of the workspace's session defaults."]
    run: Annotated[dict[str, Any], "Limits of each run."]
    approvals: Annotated[bool, "Whether a comment can approve a tool call."]
    mentions: Annotated[bool, "Whether a mention of the token's account, or an assignment to it, is a request."]
    reviews: Annotated[Literal["requested", "opened", "pushed"], "When a pull request is reviewed."]
    has_label: Annotated[bool | None, "Whether the forge has the label `oah`. Known only in the response to a PUT."]
    users: Annotated[list[str], "The only logins that may instruct the agent. Empty for all writers."]
    webhook_secret: Annotated[str | None, "Name of the secret that signs the forge's webhook."]
    webhook_path: Annotated[str | None, "Path on the API to which the forge can send that webhook."]
    since: Annotated[Timestamp, "When watching began. Earlier events are ignored."]
    polled_at: Annotated[Timestamp | None, "Start of the latest poll."]
    error: Annotated[str | None, "Why the latest poll failed."]
    warnings: Annotated[list[str], "Unsafe or invalid options of its sessions."]


class Webhook(TypedDict):
    """An endpoint that receives events."""

    id: Annotated[str, "ID of the webhook."]
    workspace_id: Annotated[str, "ID of the workspace."]
    url: Annotated[str, "URL that receives the deliveries."]
    events: Annotated[list[str], "Event types or patterns such as `run.*`."]
    description: Annotated[str | None, "Purpose of the webhook."]
    timeout_seconds: Annotated[float, "Time allowed for the receiver to respond."]
    secret_name: Annotated[str | None, "Name of the stored secret with which it signs."]
    include_reply: Annotated[bool, "Whether the events that end a run have its reply."]
    active: Annotated[bool, "Whether events are delivered."]
    off_reason: Annotated[str | None, "Why the webhook was disabled."]
    failures: Annotated[int, "Consecutive failures."]
    not_before: Annotated[Timestamp | None, "Earliest time of the next attempt."]
    created_by: Annotated[str, "Actor that created it."]
    created_at: Annotated[Timestamp, "Creation time."]


class NewWebhook(Webhook):
    """A webhook with its secret."""

    secret: Annotated[str, "Signing secret, which cannot be retrieved later. Empty with `secret_name`."]


class WebhookDelivery(TypedDict):
    """The delivery of one event to a webhook."""

    id: Annotated[str, "ID of the delivery, the same for every attempt."]
    webhook_id: Annotated[str, "ID of the webhook."]
    type: Annotated[str, "Event type."]
    session_id: Annotated[str | None, "Session of the event."]
    number: Annotated[int | None, "Event number within the session."]
    run_id: Annotated[str | None, "Run of the event."]
    state: Annotated[Literal["pending", "delivered", "failed"], "Current state."]
    tries: Annotated[int, "Number of attempts."]
    log: Annotated[list[dict[str, Any]], "Results of recent attempts."]
    next_at: Annotated[Timestamp | None, "Time of the next attempt."]
    created_at: Annotated[Timestamp, "Creation time."]
    ended_at: Annotated[Timestamp | None, "End time; null until then."]
