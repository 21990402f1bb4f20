"""Configure the sandbox and the other protections against agents."""
