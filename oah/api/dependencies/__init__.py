"""FastAPI dependencies that limit what a caller's key can reach."""
