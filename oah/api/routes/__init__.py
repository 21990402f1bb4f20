"""HTTP routes, with one module for each resource.

The public contract is documented in docs/reference/http.md.
"""
