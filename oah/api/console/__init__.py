"""The web console: static ES modules that call the public API, and the routes that serve them."""
