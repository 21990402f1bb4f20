"""Built-in agent profiles, one TOML file each. The keys are documented in `oah.core.dialogue.config.profile`."""

PROFILES_DIR = "agents.d"
"""Subdirectory of the data directory that holds additional TOML profiles."""
