"""The commands that `oah --help` lists under "Handle failures"."""
