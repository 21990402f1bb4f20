"""Parse command lines: shared options, parameter types, help and shell completion."""
