"""Connect to NATS JetStream. Requires the `nats` extra."""
