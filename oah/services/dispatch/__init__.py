"""Use cases for dispatch: claiming sessions, starting runs and settling their outcomes."""
