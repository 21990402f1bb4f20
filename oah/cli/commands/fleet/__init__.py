"""The commands that `oah --help` lists under "Operate the fleet"."""
