"""Start, restart and stop the child processes of `oah up`."""
