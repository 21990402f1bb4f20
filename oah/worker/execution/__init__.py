"""Execute one attempt of a run in a slot thread."""
