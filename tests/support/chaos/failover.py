"""Chaos environment on replicated stores, whose primaries change during the run."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from oah.testing.fleet import Fleet
from tests.support.chaos.plan import Action, FaultKind
from tests.support.chaos.stage import ChaosEnvironment, create_fleet
from tests.support.servers.replicated import PostgresPair, SentinelGroup, postgres_pair


class FailoverEnvironment(ChaosEnvironment):
    """A fleet that connects to a PostgreSQL pair and a Sentinel group without proxies."""

    def __init__(self, directory: Path, fleet: Fleet, group: SentinelGroup, pair: PostgresPair) -> None:
        super().__init__(directory, fleet, group, pair.primary, pair.database, {})
        self._pair = pair

    @contextmanager
    def _redis(self, action: Action) -> Iterator[None]:
        self.redis.fail_over(crash=action.harm is FaultKind.REDIS_FAILOVER)
        yield

    @contextmanager
    def _sql(self, action: Action) -> Iterator[None]:
        self._pair.switch_over()
        self.postgres = self._pair.primary
        yield

    def heal(self) -> None:
        """Keep the new primaries. There are no proxies or clocks to reset."""
        self.log("healed")


@contextmanager
def open_failover_environment(**settings: str) -> Iterator[FailoverEnvironment]:
    """Start the replicated stores and a fleet with `settings` applied to every process."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="oah-c-", dir="/tmp")))
        pair, group = stack.enter_context(postgres_pair()), SentinelGroup(stack)
        with create_fleet(directory, pair.url, group.url, settings, near={}) as fleet:
            yield FailoverEnvironment(directory, fleet, group, pair)
