"""Interfaces that adapters implement, and the value types they exchange.

Services and components reach external systems through these protocols. Ports are independent of any client library;
their implementations belong in `oah.adapters`.
"""
