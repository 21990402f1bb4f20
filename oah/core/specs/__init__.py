"""The specifications of a session and a run, which every entry point accepts.

Importing pydantic is slow, so modules that `oah --help` or `oah.client` load must not import this package.
"""
