"""Store interfaces for pausing dispatch and for recovering lost sessions."""
