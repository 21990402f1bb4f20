"""The table behind `OAH_BLOBS_URL=database://`."""

from __future__ import annotations

from sqlalchemy import BigInteger, Column, Integer, LargeBinary, Table, Text

from oah.adapters.sql.schema.runs import metadata

# `start` is the chunk's offset in its blob. `version` changes when a blob is replaced, so that a reader never mixes
# old and new chunks. Keys sort bytewise, which makes a prefix an index range.
blob_chunks = Table(
    "blob_chunks",
    metadata,
    Column("key", Text().with_variant(Text(collation="C"), "postgresql"), primary_key=True),
    Column("start", BigInteger, primary_key=True),
    Column("version", Integer, nullable=False),
    Column("data", LargeBinary, nullable=False),
)
