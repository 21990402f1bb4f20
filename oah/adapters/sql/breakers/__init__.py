"""Store circuit breakers, which delay runs while a model provider or a git server is failing.

A breaker *covers* the sessions that depend on the failing service. An open breaker *holds* those sessions, so that they
start no runs. A *trial* is a session that may start anyway, to test whether the fault has ended.

A transaction must lock session rows before breaker rows.
"""
