"""The demo, which kills a worker and shows the recovery of its run."""
