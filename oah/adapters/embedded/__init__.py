"""Redis servers that need no installation: `memory://` (in-process fakeredis) and `embedded://` (a private process).

This package only provides the servers. `oah.adapters.redis` is the client for all of them.
"""
