"""Use cases for measuring worker pools and changing their size automatically."""
