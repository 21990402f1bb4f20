"""Read and check the state, the responses and the files that OAH produces."""
