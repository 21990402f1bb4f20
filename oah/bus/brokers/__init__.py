"""The brokers that can carry the event bus."""
