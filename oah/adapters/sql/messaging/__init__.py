"""SQL repositories for mailboxes, stored messages and their delivery to agents."""
