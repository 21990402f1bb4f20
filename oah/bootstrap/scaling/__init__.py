"""Assemble the autoscalers and their targets."""
