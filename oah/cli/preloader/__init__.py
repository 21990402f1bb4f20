"""Start a project's private server from code that is already loaded.

The *preloader* is one process for each user. It has imported the server's modules, and forks a server for each command
that asks. It forks before it reads a request, so it never holds a key, a setting or a project's data.

It is only a cache. If it is missing, hung, stale or unsuitable, the command starts a new interpreter. That server
copies itself after its imports and before it reads its configuration, and the copy replaces the preloader.

A fork inherits the rights and limits of the preloader. The preloader therefore serves only a caller that has the same
rights and limits, and that can read a token among the projects' data. An agent in a sandbox never has the same rights.
"""
