"""Watched repositories, with their issues, pull requests and reviews."""
