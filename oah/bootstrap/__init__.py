"""Composition root that builds adapters, services and components from settings.

This package contains only wiring. Each program has its own module so that, for example, a worker does not import the
HTTP framework.
"""
