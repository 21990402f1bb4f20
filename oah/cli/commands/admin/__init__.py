"""The commands that `oah --help` lists under "Administer"."""
