"""The `oah` command-line interface, built with click.

Commands call the API through `oah.client`. Only `--direct`, `oah db` and the server processes open the database or
Redis.
"""
