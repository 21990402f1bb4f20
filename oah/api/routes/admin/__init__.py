"""Routes for workspaces, keys, logins, secrets and budgets."""
