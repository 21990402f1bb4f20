"""The subcommands of `oah`, one module per command group."""
