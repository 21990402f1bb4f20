"""Open the adapters that every process needs. Bootstrap and the features both build on them."""
