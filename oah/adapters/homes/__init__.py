"""Store session home directories on the local host, on a shared volume or as archives in blob storage."""
