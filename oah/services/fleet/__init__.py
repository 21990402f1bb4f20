"""Use cases for operating workers: commands, cordons and rolling restarts."""
