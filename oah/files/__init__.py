"""Replace, lock and confine local files. Every layer that performs I/O shares these functions.

The package imports only the standard library.
"""
