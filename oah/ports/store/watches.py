"""Storage for watched repositories, their cursors and their threads."""

from __future__ import annotations
