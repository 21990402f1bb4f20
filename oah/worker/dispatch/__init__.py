"""Claim sessions from Redis, start their runs and settle the outcomes in SQL."""
