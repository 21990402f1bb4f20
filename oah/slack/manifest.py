"""The manifest from which a team creates its own Slack app."""

from typing import Any

BOT_SCOPES = (
    "app_mentions:read",
    "channels:history",
    "channels:read",
    "chat:write",
    "files:read",
    "groups:history",
    "groups:read",
    "users:read",
    "users:read.email",
)


def build_manifest(name: str) -> dict[str, Any]:
    """Return the manifest of an app with this name."""
    return {
        "display_information": {"name": name},
        "features": {"bot_user": {"display_name": name}},
        "oauth_config": {"scopes": {"bot": list(BOT_SCOPES)}},
        "settings": {
            "socket_mode_enabled": True,
            "interactivity": {"is_enabled": True},
            "event_subscriptions": {"bot_events": ["app_mention"]},
        },
    }
