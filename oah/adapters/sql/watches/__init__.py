"""Store the repositories that the leader polls, and its record of their issues and pull requests."""
