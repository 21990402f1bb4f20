"""Interpret Agent Client Protocol (ACP) messages as replies, steps, questions, usage and errors."""
