"""SQL repositories for recovering stale runs and rebuilding Redis queues from SQL."""
