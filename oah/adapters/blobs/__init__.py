"""Storage backends that implement the `Blobs` port.

They store opaque bytes. Callers decide what a blob contains and how long to keep it.
"""
