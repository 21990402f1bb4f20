"""Sessions and the configuration of their agents."""
