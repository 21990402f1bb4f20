"""Resolve the URL of the event bus broker."""

from urllib.parse import quote

from oah.settings import Settings
lazy from oah.adapters.embedded.address import socket_path


def resolve_bus_url(settings: Settings, *, redis_url: str | None = None) -> str:
    """Return the configured bus URL, or else that of the dispatch Redis in a form that applications can use."""
    url = (settings.bus.url and settings.bus.url.get_secret_value()) or redis_url or settings.broker
    if url.startswith("embedded://"):
        url = f"unix://{quote(str(socket_path(settings.data_dir.absolute() / 'redis')))}"
    prefix = settings.redis.key_prefix
    if settings.bus.url or prefix == "oah":
        return url
    return f"{url}{'&' if '?' in url else '?'}prefix={prefix}"
