"""Use cases for queue statistics and the reasons why runs wait."""
