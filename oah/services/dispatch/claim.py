"""Claim ready sessions from Redis for a worker's idle slots.

Unlike other state changes, a claim goes to Redis before SQL. The worker records the request ID before sending and keeps
it until a reply arrives. Repeating the request after a lost reply returns the same sessions.
"""

from dataclasses import dataclass

from oah.errors import Backpressure, EpochMismatch, Rebuilding, Unavailable
from oah.ports.broker.epochs import EpochSource
from oah.ports.broker.protocol import BrokerDispatch, ClaimReply, ClaimRequest
from oah.ports.telemetry import Telemetry


@dataclass(frozen=True, slots=True)
class ClaimSessions:
    """Sends claims and counts their results. Broker errors propagate; `EpochMismatch` refreshes the epoch first."""

    broker: BrokerDispatch
    epochs: EpochSource
    telemetry: Telemetry

    def __call__(self, request: ClaimRequest) -> ClaimReply:
        """Send a claim. Repeating the same request returns the same sessions."""
        try:
            reply = self.broker.claim(self.epochs.current(), request)
        except EpochMismatch:
            self.telemetry.count("oah_claims_total", answer="epoch")
            self.epochs.refresh()
            raise
        except Rebuilding:
            self.telemetry.count("oah_claims_total", answer="rebuilding")
            raise
        except Backpressure, Unavailable:
            self.telemetry.count("oah_claims_total", answer="error")
            raise
        self.telemetry.count("oah_claims_total", answer="ok" if reply.sessions else "empty")
        parked = sum(claimed.parked for claimed in reply.sessions)
        for kind, count in (("parked", parked), ("new", len(reply.sessions) - parked)):
            if count:
                self.telemetry.count("oah_sessions_claimed_total", count, kind=kind)
        return reply
