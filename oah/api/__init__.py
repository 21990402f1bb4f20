"""The HTTP API process: routes, authentication, RFC 9457 errors and event streams.

Routes call `oah.services` in a thread pool. Validation and decision rules belong in `oah.core.policy`.
"""
