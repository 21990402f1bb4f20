"""Single-threaded code that runs inside the PTY host process.

The host starts with `python -I -S` and exits when its connection to the worker closes. These modules may import only
each other and fast-loading standard library modules. The worker also uses `tree` to kill agents if the host fails.
"""
