"""Run agents in pseudo-terminals: the PTY host process, terminal I/O, drivers and recordings.

This is the only package that imports pexpect and re2. The pure logic that interprets screens is in `oah.core.dialogue`.
"""
