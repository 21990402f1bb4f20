"""Make a workspace match the file of `oah apply`, through the API."""
