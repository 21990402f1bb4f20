"""Storage for leads and their children."""
