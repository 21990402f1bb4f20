"""Model providers, with their usage, prices, limits and errors."""
