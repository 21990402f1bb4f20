"""The workload that OAH and its peers are given."""

PAYLOAD = "x" * 190
RUNS_PER_SESSION = 4
BATCH_SIZE = 100
IDLE_GAP_SECONDS = 0.02
"""Pause between latency samples, so that each finds an idle worker."""
