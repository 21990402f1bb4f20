"""Slots of a worker: their threads, their number and their division between lanes."""
