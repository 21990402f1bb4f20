"""Manage pull requests and follow issues through the HTTP APIs of git servers."""
