"""Scale Kubernetes workloads and elect a leader through a Kubernetes Lease.

This is the only package that imports the Kubernetes client. It needs the `kubernetes` extra and is imported only
when configured. Every request has a timeout. The calling loop is responsible for retrying when the server is
unavailable.
"""
