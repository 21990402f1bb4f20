"""The driver for programs that exchange JSON messages, over the Agent Client Protocol (ACP) or their own protocol."""
