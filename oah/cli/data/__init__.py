"""Place, move and delete the data directories of a user's projects."""
