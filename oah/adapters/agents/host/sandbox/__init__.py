"""The sandbox, which hides OAH's data and other sessions' files from an agent.

`mechanisms` runs in the worker and finds out which kind of isolation this machine supports. The other modules run in
the PTY host or in a process that is about to become an agent, so the host's rule on imports applies to them.
"""
