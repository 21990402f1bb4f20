"""Issues, pull requests and reviews, in one form for all forges."""
