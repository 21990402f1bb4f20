"""Built-in agent profiles, one TOML file each. The keys are documented in `oah.core.dialogue.config.profile`."""
