"""Store the git repositories that the leader polls, and OAH's records of their issues and pull requests."""
