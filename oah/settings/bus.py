"""Settings of the event bus."""

from pydantic import Field, SecretStr

from oah.settings.section import Section


class BusSettings(Section):
    """The event bus and its relay."""

    url: SecretStr | None = None
    """Broker of the event bus: a Redis URL, `nats://` or `tls://` for JetStream, or `rocketmq://` or `rocketmq+tls://`.

    Defaults to the dispatch Redis.
    """
    in_controller: bool = False
    """Run the relay inside the controller instead of as `oah-relay`. `oah up` turns this on."""
    pool: str | None = None
    """Worker pool of the sessions that the bus creates. Defaults to `worker.pool`."""
    max_retries: int = Field(default=5, ge=0)
    """Retries of a message that the broker refuses, before it goes to the DLQ. An outage uses none."""
    idle_route_days: float = Field(default=7, ge=0, le=36_500)
    """Time without a run after which the controller closes a route's session that holds no work. 0 closes none."""
    lease_seconds: float = Field(default=10, gt=0, le=3600)
    """Time after which another relay takes over a batch from a relay that died while publishing it."""
    host: str = "127.0.0.1"
    """Address of the health and metrics endpoint of `oah-relay`."""
    port: int = Field(default=8791, ge=0, le=65_535)
    """Port of the health and metrics endpoint of `oah-relay`. 0 picks a free port."""
