"""Interpret messages as replies, steps, questions, usage and errors. Every client delivers them in the form of ACP."""
