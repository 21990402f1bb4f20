"""Build the context of every TLS client, so that all accept the certificates that curl and Go accept.

Python's default also demands extensions that many private CAs lack, such as a key usage. `openssl req -x509` creates
such a CA, and so did older Kubernetes clusters. The chain, the dates and the host name are still checked.
"""

import ssl
from urllib.request import getproxies

import certifi

EXCLUDED_CHECKS = ssl.VERIFY_X509_STRICT


def create_client_context(ca_file: str | None = None) -> ssl.SSLContext:
    """Return a context that trusts only `ca_file`. Raises OSError.

    Without a file, it trusts the public CAs, those of the system, and those in `SSL_CERT_FILE` and `SSL_CERT_DIR`.
    """
    context = ssl.create_default_context(cafile=ca_file)
    if ca_file is None:
        context.load_verify_locations(certifi.where())
    return relax(context)


def create_proxy_context(proxy_url: str) -> ssl.SSLContext | None:
    """Return the context for the connection to a proxy itself, or None if that has no TLS."""
    return create_client_context() if proxy_url.startswith("https:") else None


def list_tls_proxies() -> dict[str, str]:
    """Return the environment's proxies that use TLS, by httpx's URL pattern. httpx would give them Python's checks."""
    proxies = getproxies()
    if "*" in map(str.strip, proxies.get("no", "").split(",")):
        return {}
    urls = {f"{scheme}://": proxies.get(scheme, "") for scheme in ("http", "https", "all")}
    return {pattern: url for pattern, url in urls.items() if url.startswith("https:")}


def relax(context: ssl.SSLContext) -> ssl.SSLContext:
    """Give the same checks to a context that a library fills from its own configuration."""
    context.verify_flags = context.verify_flags & ~EXCLUDED_CHECKS | ssl.VERIFY_X509_PARTIAL_CHAIN
    return context
