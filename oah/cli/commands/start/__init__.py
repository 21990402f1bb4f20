"""The commands that `oah --help` lists under "Get started"."""
