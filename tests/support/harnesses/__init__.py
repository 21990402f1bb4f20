"""Set up and drive parts of OAH, from one component to a fleet."""
