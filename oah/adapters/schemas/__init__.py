"""Evaluate callers' JSON Schemas in disposable processes."""
