"""Drivers that run one turn with each kind of agent program."""
