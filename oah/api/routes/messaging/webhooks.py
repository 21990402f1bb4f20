"""Routes for webhooks and their deliveries."""

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import Field
from starlette.responses import Response

from oah.api.auth import Caller, Principal, needs_scope, require_scope
from oah.api.openapi.responses import returns, returns_page
from oah.api.schemas.requests import Cursor, Filter, Limit, PathId
from oah.api.schemas.responses import format_timestamp, json_response, page_response
from oah.api.state import ApiState, ApiStateDep
from oah.core import documents
from oah.core.model.access.secret_use import SecretUser
from oah.core.model.access.workspace import Scope
from oah.core.model.ids import WorkspaceId
from oah.core.specs.base import Body, Number
from oah.core.specs.repository import SecretName
from oah.errors import InvalidRequest
from oah.ports.store.webhooks import DeliveryState, Webhook, WebhookDelivery
from oah.services.access import workspaces
from oah.services.webhooks import endpoints as webhooks

router = APIRouter(prefix="/v1", tags=["webhooks"])

_SECRET_NAME = "Name of a stored secret to sign with, instead of `secret`. This needs the scope `manage`."
_INCLUDE_REPLY = "Whether the events that end a run have its reply."


class WebhookBody(Body):
    """A webhook to create."""

    url: str = Field(description="URL that receives the deliveries.")
    events: list[str] | None = Field(
        default=None, max_length=50, description="Event types, or patterns such as `run.*`."
    )
    workspace: str | None = Field(default=None, description="Workspace name or ID. Defaults to the key's workspace.")
    description: str | None = Field(default=None, description="Free text that states its purpose.")
    timeout_seconds: Number | None = Field(default=None, description="Time allowed for the receiver to respond.")
    secret: str | None = Field(default=None, description="Signing secret.")
    secret_name: SecretName | None = Field(default=None, description=_SECRET_NAME)
    include_reply: bool = Field(default=False, description=_INCLUDE_REPLY)


class WebhookChanges(Body):
    """Changes to a webhook. Omitted fields are unchanged."""

    url: str = Field(default="", description="URL that receives the deliveries.")
    events: list[str] = Field(
        default_factory=list, max_length=50, description="Event types, or patterns such as `run.*`."
    )
    description: str | None = Field(default=None, description="Free text that states its purpose.")
    timeout_seconds: Number = Field(default=0, description="Time allowed for the receiver to respond.")
    secret: str = Field(default="", description="Signing secret.")
    secret_name: SecretName = Field(default="", description=_SECRET_NAME)
    include_reply: bool = Field(default=False, description=_INCLUDE_REPLY)
    secret_overlap_seconds: Number = Field(
        default=0, description="How long deliveries are also signed with the secret that `secret` replaces."
    )
    active: bool = Field(default=True, description="Whether events are delivered.")


@router.post("/webhooks", **returns(documents.NewWebhook, 201), **needs_scope(Scope.OPERATE))
def create_webhook(body: WebhookBody, api_state: ApiStateDep, caller: Caller) -> Response:
    """Create a webhook. Its secret is returned only in this response, and a stored one is never returned."""
    context = api_state.context
    workspace_id = workspaces.resolve(context.store.access, body.workspace, caller.workspace_id)
    created = webhooks.create(
        context.store.webhooks,
        context.ids,
        context.webhooks,
        workspace_id=workspace_id,
        url=body.url,
        events=body.events,
        description=body.description,
        timeout_seconds=body.timeout_seconds,
        secret=_read_secret(api_state, caller, workspace_id, body) if body.secret_name else body.secret,
        secret_name=body.secret_name,
        include_reply=body.include_reply,
        by=caller.actor,
    )
    headers = {"location": f"/v1/webhooks/{created.webhook.id}", "cache-control": "no-store"}
    shown = "" if body.secret_name else created.secret
    return json_response({**webhook_document(created.webhook), "secret": shown}, 201, headers)


def _read_secret(
    api_state: ApiState, caller: Principal, workspace_id: WorkspaceId, body: WebhookBody | WebhookChanges
) -> str:
    """Return the value of the stored secret that a request names."""
    if body.secret:
        raise InvalidRequest("specify either secret or secret_name, not both")
    require_scope(caller, Scope.MANAGE)  # Naming a secret takes it away from all sessions.
    return api_state.context.secrets.read_proof(workspace_id, body.secret_name or "", SecretUser.WEBHOOK)


@router.get("/webhooks", **returns_page(documents.Webhook), **needs_scope(Scope.OPERATE))
def list_webhooks(
    api_state: ApiStateDep, caller: Caller, workspace: Filter = None, cursor: Cursor = None, limit: Limit = 100
) -> Response:
    """List webhooks, newest first."""
    store = api_state.context.store
    workspace_id = (
        caller.workspace_id if workspace is None else workspaces.resolve(store.access, workspace, caller.workspace_id)
    )
    found = store.webhooks.list_webhooks(workspace_id, cursor=cursor, limit=limit)
    return page_response(map(webhook_document, found.items), found.next_cursor)


@router.get("/webhooks/{webhook_id}", **returns(documents.Webhook), **needs_scope(Scope.OPERATE))
def get_webhook(webhook_id: PathId, api_state: ApiStateDep, caller: Caller) -> Response:
    """Get a webhook without its secret."""
    return json_response(
        webhook_document(api_state.context.store.webhooks.get_webhook(webhook_id, caller.workspace_id))
    )


@router.patch("/webhooks/{webhook_id}", **returns(documents.Webhook), **needs_scope(Scope.OPERATE))
def update_webhook(webhook_id: PathId, body: WebhookChanges, api_state: ApiStateDep, caller: Caller) -> Response:
    """Update a webhook. Reactivating it makes its pending deliveries due immediately."""
    context = api_state.context
    changes = body.model_dump(exclude_unset=True)
    if body.secret_name:
        workspace_id = context.store.webhooks.get_webhook(webhook_id, caller.workspace_id).workspace_id
        changes["secret"] = _read_secret(api_state, caller, workspace_id, body)
    return json_response(
        webhook_document(
            webhooks.update(
                context.store.webhooks, context.webhooks, webhook_id, caller.workspace_id, changes, by=caller.actor
            )
        )
    )


@router.delete("/webhooks/{webhook_id}", **returns(documents.Webhook), **needs_scope(Scope.OPERATE))
def delete_webhook(webhook_id: PathId, api_state: ApiStateDep, caller: Caller) -> Response:
    """Delete a webhook with all its deliveries."""
    return json_response(
        webhook_document(
            api_state.context.store.webhooks.delete_webhook(webhook_id, caller.workspace_id, by=caller.actor)
        )
    )


@router.post("/webhooks/{webhook_id}/test", **returns(documents.WebhookDelivery, 202), **needs_scope(Scope.OPERATE))
def test_webhook(webhook_id: PathId, api_state: ApiStateDep, caller: Caller) -> Response:
    """Send a test event without retries. Poll the returned delivery for the result."""
    context = api_state.context
    created = webhooks.send_test(
        context.store.deliveries, context.jobs, webhook_id, caller.workspace_id, by=caller.actor
    )
    return json_response(delivery_document(created), 202)


@router.get(
    "/webhooks/{webhook_id}/deliveries", **returns_page(documents.WebhookDelivery), **needs_scope(Scope.OPERATE)
)
def list_webhook_deliveries(
    webhook_id: PathId,
    api_state: ApiStateDep,
    caller: Caller,
    state: Annotated[DeliveryState | None, Query()] = None,
    cursor: Cursor = None,
    limit: Limit = 100,
) -> Response:
    """List a webhook's deliveries and their attempts, newest first."""
    found = api_state.context.store.deliveries.list_deliveries(
        webhook_id, caller.workspace_id, state=state, cursor=cursor, limit=limit
    )
    return page_response(map(delivery_document, found.items), found.next_cursor)


@router.get(
    "/webhooks/{webhook_id}/deliveries/{delivery_id}",
    **returns(documents.WebhookDelivery),
    **needs_scope(Scope.OPERATE),
)
def get_webhook_delivery(webhook_id: PathId, delivery_id: PathId, api_state: ApiStateDep, caller: Caller) -> Response:
    """Get a webhook delivery."""
    return json_response(
        delivery_document(api_state.context.store.deliveries.get_delivery(webhook_id, delivery_id, caller.workspace_id))
    )


@router.post(
    "/webhooks/{webhook_id}/deliveries/{delivery_id}/redeliver",
    **returns(documents.WebhookDelivery, 202),
    **needs_scope(Scope.OPERATE),
)
def redeliver_webhook(webhook_id: PathId, delivery_id: PathId, api_state: ApiStateDep, caller: Caller) -> Response:
    """Send a delivery again under the same ID, regardless of its earlier outcome."""
    context = api_state.context
    delivery = webhooks.redeliver(
        context.store.deliveries, context.jobs, webhook_id, delivery_id, caller.workspace_id, by=caller.actor
    )
    return json_response(delivery_document(delivery), 202)


def webhook_document(webhook: Webhook) -> documents.Webhook:
    """Serialize a webhook without its secret."""
    return {
        "id": webhook.id,
        "workspace_id": webhook.workspace_id,
        "url": webhook.url,
        "events": list(webhook.events),
        "description": webhook.description,
        "timeout_seconds": webhook.timeout.total_seconds(),
        "secret_name": webhook.secret_name,
        "include_reply": webhook.include_reply,
        "active": webhook.active,
        "off_reason": webhook.off_reason,
        "failures": webhook.failures,
        "not_before": format_timestamp(webhook.not_before),
        "created_by": webhook.created_by,
        "created_at": format_timestamp(webhook.created_at),
    }


def delivery_document(delivery: WebhookDelivery) -> documents.WebhookDelivery:
    """Serialize a delivery with its attempt log."""
    return {
        "id": delivery.id,
        "webhook_id": delivery.webhook_id,
        "type": delivery.type,
        "session_id": delivery.session_id,
        "number": delivery.number,
        "run_id": delivery.run_id,
        "state": delivery.state.value,
        "tries": delivery.tries,
        "log": [dict(entry) for entry in delivery.log],
        "next_at": format_timestamp(delivery.next_at) if delivery.state is DeliveryState.PENDING else None,
        "created_at": format_timestamp(delivery.created_at),
        "ended_at": format_timestamp(delivery.ended_at),
    }
