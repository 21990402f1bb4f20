"""Operating system adapters for clocks, IDs, randomness, secrets, and process and host statistics."""
