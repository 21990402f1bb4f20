"""Use cases for access control: workspaces, API keys and run keys."""
