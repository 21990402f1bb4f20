"""Read and write the marks of the deployments that use a blob store. See `oah.core.policy.storage.ownership`."""

from dataclasses import dataclass

from oah.core.policy.storage.ownership import MARKS_ROOT, Deployment, Mark, is_mark_key
from oah.ports.blobs import Blobs
from oah.ports.clock import Clock


@dataclass(frozen=True, slots=True)
class StoreMarks:
    """The blobs that record which deployments use a blob store. Methods raise Unavailable."""

    blobs: Blobs
    clock: Clock

    def read(self) -> dict[str, Mark]:
        """Return the marks by deployment ID."""
        keys = sorted(filter(is_mark_key, self.blobs.keys(MARKS_ROOT)))
        return {key.removeprefix(MARKS_ROOT): Mark.decode(self.blobs.get(key) or b"") for key in keys}

    def write(self, deployment: Deployment, *, has_strangers: bool) -> None:
        """Record that the deployment uses the store now.

        `has_strangers` means that the store also has sessions of another database.
        """
        seen_at = self.clock.now().isoformat(timespec="seconds")
        mark = Mark(database=deployment.database, seen_at=seen_at, has_strangers=has_strangers)
        self.blobs.put(MARKS_ROOT + deployment.id, mark.encode())

    def delete(self, deployment_id: str) -> None:
        """Remove a mark. A deployment that still runs writes it again."""
        self.blobs.delete(MARKS_ROOT + deployment_id)
