"""Assemble sign-in and the key for stored secrets."""
