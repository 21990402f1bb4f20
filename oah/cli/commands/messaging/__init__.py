"""The commands that `oah --help` lists under "Messages and events"."""
