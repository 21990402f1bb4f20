"""The pods of a pool and the state of its scale-down."""
