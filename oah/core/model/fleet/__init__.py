"""Workers, their resources, and the drains, cordons and rollouts that act on them."""
