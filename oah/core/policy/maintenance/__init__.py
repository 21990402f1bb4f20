"""Decide when sessions close, when data expires and how a run is requeued by hand."""
