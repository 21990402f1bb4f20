"""The commands that `oah --help` lists, by task.

Each summary repeats the first line of the command's own help, so that the list needs to load no command.
"""

COMMAND_SUMMARIES = {
    "Get started": {
        "exec": "Run one prompt in the current directory.",
        "session": "Manage agent sessions.",
        "run": "Submit, inspect and control runs.",
        "console": "Open the web console, signed in.",
        "top": "Show workers, queues and runs live.",
        "secret": "Manage secrets for agents.",
        "repo": "Manage git repositories for sessions.",
        "up": "Run a complete OAH stack on this machine.",
        "down": "Stop this project's local servers.",
        "doctor": "Check the deployment for problems.",
    },
    "Set up and track work": {
        "agent": "List and check agent profiles.",
        "apply": "Set a workspace's rules, repositories, webhooks and schedules from a TOML file.",
        "change": "Make one change in many repositories.",
        "data": "Find, move and delete local projects' data.",
        "login": "Store the address and key of an API.",
        "logout": "Forget the key of URL, or of the last login.",
        "schedule": "Manage schedules that fire at fixed times or on webhooks.",
        "usage": "Show tokens and cost per workspace and agent, actor or repository.",
    },
    "Messages and events": {
        "mailbox": "Manage mailboxes and their messages.",
        "message": "Trace message delivery.",
        "webhook": "Manage webhooks and their deliveries.",
        "slack": "Take work from Slack threads, and answer there.",
        "bus": "Inspect and operate the event bus.",
        "gateway": "Run and check the NATS mailbox gateway.",
    },
    "Handle failures": {
        "requeue": "Requeue finished runs by ID or by filter.",
        "recovery": "Show recovery statistics and quarantined runs.",
        "quarantine": "Inspect quarantined runs.",
        "dead-letter": "Inspect, redrive and purge dead letters.",
        "job": "Manage maintenance jobs.",
    },
    "Operate the fleet": {
        "worker": "Run and manage workers.",
        "pool": "Inspect pool load and capacity.",
        "rollout": "Manage rolling restarts of worker pools.",
        "queue": "Inspect and repair queues.",
        "pause": "Stop starting new runs.",
        "resume": "Start runs again after a pause.",
        "pauses": "List paused workspaces, pools and profiles.",
        "cap": "Manage limits on concurrent runs.",
    },
    "Administer": {
        "workspace": "Manage workspaces and their quotas.",
        "key": "Manage API keys.",
        "audit": "Inspect the audit log.",
        "config": "Inspect the configuration.",
        "db": "Migrate and prune the database.",
        "blobs": "Manage the storage of recordings, outputs and session archives.",
        "api": "Run the HTTP API.",
        "controller": "Run and inspect the controller.",
    },
    "Other": {
        "completion": "Print the completion script for SHELL.",
        "version": "Print the version.",
    },
}
