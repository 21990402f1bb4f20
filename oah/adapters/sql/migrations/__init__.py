"""Alembic migrations for every schema change since the first release, shipped with the package."""
