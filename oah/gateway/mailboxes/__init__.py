"""Serve mq9 mailbox requests and subscriptions to NATS clients."""
