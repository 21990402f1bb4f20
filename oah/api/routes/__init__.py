"""HTTP routes, with one package for each subject and one module for each resource.

The public contract is documented in docs/reference/http.md.
"""
