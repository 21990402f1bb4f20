"""PostgreSQL connections and hot-path statements, used by the dialect-independent repositories."""
