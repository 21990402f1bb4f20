"""The commands of `oah` under their names, with an underscore for a hyphen. Each loads on its first use."""
# ruff: noqa: A004, F401

lazy from oah.cli.commands.admin.apply import apply
lazy from oah.cli.commands.admin.audit import audit
lazy from oah.cli.commands.admin.blobs import blobs
lazy from oah.cli.commands.admin.controllers import controller
lazy from oah.cli.commands.admin.database import db
lazy from oah.cli.commands.admin.keys import key
lazy from oah.cli.commands.admin.repositories import repo
lazy from oah.cli.commands.admin.secrets import secret
lazy from oah.cli.commands.admin.workspaces import workspace
lazy from oah.cli.commands.completion import completion
lazy from oah.cli.commands.failures.dead_letters import dead_letter, quarantine
lazy from oah.cli.commands.failures.jobs import job
lazy from oah.cli.commands.failures.recovery import recovery
lazy from oah.cli.commands.failures.requeue import requeue
lazy from oah.cli.commands.fleet.pauses import cap, pause, pauses, resume
lazy from oah.cli.commands.fleet.pools import pool
lazy from oah.cli.commands.fleet.queue import queue
lazy from oah.cli.commands.fleet.rollouts import rollout
lazy from oah.cli.commands.fleet.workers import worker
lazy from oah.cli.commands.messaging.bus import bus
lazy from oah.cli.commands.messaging.gateways import gateway
lazy from oah.cli.commands.messaging.mailboxes import mailbox
lazy from oah.cli.commands.messaging.messages import message
lazy from oah.cli.commands.messaging.slack import slack
lazy from oah.cli.commands.messaging.webhooks import webhook
lazy from oah.cli.commands.serve import api_run as api
lazy from oah.cli.commands.start.console import console
lazy from oah.cli.commands.start.down import down
lazy from oah.cli.commands.start.execute import execute as exec
lazy from oah.cli.commands.start.login import login, logout
lazy from oah.cli.commands.start.top import top
lazy from oah.cli.commands.start.up import up
lazy from oah.cli.commands.work.agents import agent
lazy from oah.cli.commands.work.named_changes import change
lazy from oah.cli.commands.work.runs import run
lazy from oah.cli.commands.work.schedules import schedule
lazy from oah.cli.commands.work.sessions import session
lazy from oah.cli.commands.work.usage import usage
lazy from oah.cli.configuration import config
lazy from oah.cli.data.command import data
lazy from oah.cli.doctor.command import doctor
