"""Scripted agent programs, and the installation of real ones."""
