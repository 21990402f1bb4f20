"""Pure parsing of terminal output: escape sequences, screens and plain text."""
