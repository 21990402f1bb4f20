"""The content-addressed snapshot format. `docs/explanation/homes.md` describes it."""
