"""Store circuit breakers, and hold the sessions that they cover. Lock sessions before breakers."""
