"""The driver for programs that exchange JSON messages: over ACP, or over a protocol of their own."""
