"""Watched repositories, whose issues, pull requests and comments start runs."""
