"""Work on the repository in a session's directory, as the agents' user and in their sandbox.

Each part has a module, and its shell functions are in the `.sh` file of the same name. Only that module calls them.
All parts can use the functions of `files.sh`.
"""
