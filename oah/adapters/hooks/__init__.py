"""Execute run hooks as child processes or HTTP requests. The caller decides when each hook runs."""
