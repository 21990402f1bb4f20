"""Apply commands to a worker and its runs: cancel, steer, cordon, drain and shut down."""
