"""SQL repositories for queue statistics and the reasons why runs wait."""
