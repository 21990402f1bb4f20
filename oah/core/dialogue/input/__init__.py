"""Decide when and how to type prompts and answers into an agent."""
