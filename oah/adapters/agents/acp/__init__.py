"""The client for programs that speak the Agent Client Protocol (ACP)."""
