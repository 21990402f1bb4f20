"""Ways in which a blob store can lose an object."""


def _change_one_byte(blobs, key):
    data = bytearray(blobs.get(key))
    if data:
        data[len(data) // 2] ^= 0x55
    blobs.put(key, bytes(data))


DAMAGES = {
    "removed": lambda blobs, key: blobs.delete(key),
    "truncated": lambda blobs, key: blobs.put(key, blobs.get(key)[: blobs.size(key) // 2]),
    "changed": _change_one_byte,
}
