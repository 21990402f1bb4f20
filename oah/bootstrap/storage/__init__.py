"""Assemble the directories and files of sessions."""
