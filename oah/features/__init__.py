"""Optional features. Only `oah.bootstrap.features` and the commands import them."""
