"""Decode and parse the files and values that users write, and mask the credentials in them."""
