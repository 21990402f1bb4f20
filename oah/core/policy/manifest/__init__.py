"""Read the file of `oah apply`, and combine its tables with the stored values."""
