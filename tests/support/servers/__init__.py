"""Install and start real servers, and the proxies that disturb their connections."""
