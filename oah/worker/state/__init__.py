"""In-memory state of a worker: leases, assignments, warm agents and waiting runs."""
