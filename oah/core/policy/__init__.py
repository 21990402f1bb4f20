"""Pure policy functions that turn observed state and rules into immutable decisions.

Services load the state, supply the time and any random values, and apply the decision.
"""
