"""The SQL store, OAH's source of truth, on PostgreSQL and SQLite.

It contains the SQLAlchemy Core tables, repositories and migrations, and checks the fence on every write by an executing
run. It uses no ORM and leaves policy decisions to the core.
"""
