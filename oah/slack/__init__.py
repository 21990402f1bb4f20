"""The Slack bridge: a client of OAH's HTTP API that takes work from Slack threads, and answers there.

It stores nothing itself. A mention's idempotency key keeps it from running twice, and a post's tag keeps that from
being repeated. `oah.slack.rules` has the decisions.
"""
