"""The tools with which agents delegate to each other."""
