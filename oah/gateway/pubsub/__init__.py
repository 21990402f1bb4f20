"""Route plain NATS publications to the subscriptions that match them."""
