"""Copy blobs between stores."""

from oah.ports.blobs import Blobs


def copy_blobs(source: Blobs, destination: Blobs) -> int:
    """Copy the blobs that are missing or differ in size, and return their number. Safe to interrupt and repeat."""
    copied = 0
    for key in source.keys(""):
        if source.size(key) != destination.size(key) and (data := source.get(key)) is not None:
            destination.put(key, data)
            copied += 1
    return copied
