"""Sign-in with OpenID Connect. It needs the `oidc` extra."""
