"""Clients for the protocols of Claude Code and Codex, which need no ACP adapter."""
