"""Build a worker's components from its context, in five subsystems.

The order is capacity, dispatch, execution, leases and control. Each may use the earlier ones. It reaches a later one
only through the state and the signals in `shared`. A subsystem has its `loops`, which the worker starts and stops.
"""
