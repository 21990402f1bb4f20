"""Routes for git repositories, their watches and named changes."""
