"""Table definitions and column types shared by PostgreSQL and SQLite."""
