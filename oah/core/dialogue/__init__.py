"""Pure logic for driving an agent's terminal: readiness, input, turn completion and reply extraction.

Agent-specific rules are data in `profiles/`. Terminals, processes and the regular expression engine are in
`oah.adapters.agents`.
"""
