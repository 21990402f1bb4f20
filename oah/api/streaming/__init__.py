"""Stream run events and mailbox messages to HTTP clients."""
