"""Watch repositories, and turn their issues, reviews and failed checks into runs."""
