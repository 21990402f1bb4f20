"""Models of changes, which apply one prompt or script to many repositories, and of their progress in each."""
