"""A Slack stand-in, a workspace of its own and a bridge between them, in this process."""

import threading
import uuid
from contextlib import contextmanager

import httpx

from oah.client import Client
from oah.slack.bridge import Bridge, BridgeConfig
from oah.slack.rules.access import AccessRules
from tests.support.mocks.mock_slack import APP_TOKEN, BOT_TOKEN, CHANNEL, MockSlack
from tests.support.waiting import eventually


class Recorder(httpx.HTTPTransport):
    def __init__(self):
        super().__init__()
        self.requests = []

    def handle_request(self, request):
        self.requests.append(request)
        return super().handle_request(request)


class Team:
    def __init__(self, url, admin, **defaults):
        self.slack = MockSlack()
        self.admin = admin
        self.workspace = admin.create_workspace(f"team-{uuid.uuid4().hex[:8]}")["id"]
        admin.update_workspace(self.workspace, defaults={"agent": "shell", **defaults})
        self.key = admin.create_key("slack", workspace=self.workspace)
        self.recorder = Recorder()
        self.client = Client(url, self.key["secret"])
        self.url = url

    def close(self):
        self.client.close()
        self.slack.close()

    def build_bridge(self, *, key=None, rules=None, **settings):
        tokens = {"bot_token": BOT_TOKEN, "app_token": APP_TOKEN, "pass_seconds": 0.2} | settings
        rules = rules or AccessRules(channels={CHANNEL: None})
        config = BridgeConfig(slack_url=self.slack.url, console_url="https://oah.example", rules=rules, **tokens)
        return Bridge(Client(self.url, key or self.key["secret"], transport=self.recorder), config)

    @contextmanager
    def serve(self, **settings):
        bridge = self.build_bridge(**settings)
        thread = threading.Thread(target=bridge.run)
        thread.start()
        try:
            self.slack.await_socket()
            yield bridge
        finally:
            bridge.stop()
            thread.join()

    def count_passes(self):
        return sum("ended_since" in each.url.params for each in [*self.recorder.requests])

    def await_passes(self, number=3):
        wanted = self.count_passes() + number
        eventually(lambda: self.count_passes() >= wanted, within=40, every=0.02)

    def list_runs(self):
        """Return the workspace's runs, oldest first."""
        return self.client.runs()[::-1]

    def await_private(self, number=1):
        eventually(lambda: len(self.slack.private) >= number, within=40, every=0.02)
        return self.slack.private[number - 1]
