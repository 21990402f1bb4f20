"""Send outgoing HTTP requests to user-supplied webhook and hook URLs.

This is the only package that imports httpcore. `oah/core/policy/isolation/egress.py` decides which addresses are
allowed, and callers interpret the responses. Requests to OAH's own API go through `oah.client`.
"""
