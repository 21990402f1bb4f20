"""SQL repositories for operating workers: commands, cordons and rolling restarts."""
