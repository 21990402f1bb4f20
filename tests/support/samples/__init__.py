"""Input data for tests."""
