"""Start one prompt or script in many repositories, and act on the results."""
