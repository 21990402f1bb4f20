"""Git repositories, their branches and their environments."""
