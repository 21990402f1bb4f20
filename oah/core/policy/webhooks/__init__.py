"""Decide which events a webhook receives, and how deliveries are signed and retried."""
