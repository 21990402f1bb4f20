"""Read the transcripts and databases in which agent programs log their turns."""
