"""Open and update pull requests through the HTTP APIs of git servers."""
