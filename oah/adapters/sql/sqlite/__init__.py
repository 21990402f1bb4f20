"""Single-writer SQLite connections and row-by-row hot-path statements, used by the dialect-independent repositories."""
