"""The commands that `oah --help` lists under "Run agents"."""
