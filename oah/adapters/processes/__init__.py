"""Scale local worker processes through a state file in the data directory.

This package reads and writes the file. A supervisor (`oah up` or `oah worker supervise`) starts and stops the processes
that it lists.
"""
