"""Stand-ins for outside systems and for ports."""
