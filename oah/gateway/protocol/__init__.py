"""Parse and encode the NATS wire protocol and mq9 message bodies."""
