"""The sandbox, which hides OAH's data and other sessions' files from an agent.

`mechanisms` finds out which kind of isolation this machine supports, and `launcher_pool` runs helper programs with it.
They and `replaceable_files` run in the worker. The other modules run in the PTY host, in a launcher or in a process
that is about to become an agent, so the host's rule on imports applies to them.
"""
