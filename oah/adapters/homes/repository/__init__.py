"""Check out remote repositories into session directories and push their changes, without exposing credentials."""
