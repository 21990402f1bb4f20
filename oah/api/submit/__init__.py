"""Batch submitted runs into SQL transactions and enqueue them in Redis."""
