"""Decide what snapshots, shared bases and the setup cache hold."""
