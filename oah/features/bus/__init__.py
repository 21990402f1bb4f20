"""The server's side of the event bus, which turns requests into runs. `oah.bus` is the library."""
