"""WebSocket transport between API processes and each worker's private endpoint.

This is the only server-side package that imports `websockets`. Frames are defined in `oah/core/dialogue/frames.py` and
handled in `oah.worker` and `oah.api`.
"""
