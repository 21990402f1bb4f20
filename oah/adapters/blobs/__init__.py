"""Blob stores on a directory and on S3. The database store is in `oah.adapters.sql.blobs`."""
