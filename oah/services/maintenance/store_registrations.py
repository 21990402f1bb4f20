"""Register the deployments that use a blob store. See `oah.core.policy.storage.ownership`."""

from dataclasses import dataclass

from oah.core.policy.storage.ownership import REGISTRATIONS_ROOT, Deployment, Registration, is_registration_key
from oah.ports.blobs import Blobs
from oah.ports.clock import Clock


@dataclass(frozen=True, slots=True)
class StoreRegistrations:
    """The blobs that record which deployments use a blob store. Methods raise Unavailable."""

    blobs: Blobs
    clock: Clock

    def read(self) -> dict[str, Registration]:
        """Return the registrations by deployment ID."""
        keys = sorted(filter(is_registration_key, self.blobs.keys(REGISTRATIONS_ROOT)))
        return {key.removeprefix(REGISTRATIONS_ROOT): Registration.decode(self.blobs.get(key) or b"") for key in keys}

    def write(self, deployment: Deployment, *, has_strangers: bool) -> None:
        """Record that the deployment uses the store now.

        `has_strangers` means that the store also has sessions of another database.
        """
        seen_at = self.clock.now().isoformat(timespec="seconds")
        registration = Registration(database=deployment.database, seen_at=seen_at, has_strangers=has_strangers)
        self.blobs.put(REGISTRATIONS_ROOT + deployment.id, registration.encode())

    def delete(self, deployment_id: str) -> None:
        """Remove a registration. A deployment that still runs writes it again."""
        self.blobs.delete(REGISTRATIONS_ROOT + deployment_id)
