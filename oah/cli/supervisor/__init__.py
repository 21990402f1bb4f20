"""Start, restart and stop the processes of a local server: those of `oah up`, or a project's private server."""
