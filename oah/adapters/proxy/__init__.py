"""The worker's reverse proxy for model providers. It is imported when the first session needs it."""
