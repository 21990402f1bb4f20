"""Read and write the files in the working directories of sessions."""
