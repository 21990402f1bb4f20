"""The OpenAPI document, and the browser that displays it at `/docs`."""
