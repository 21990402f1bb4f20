"""The manifest, the posts and the stand-in's events compile against Slack's own TypeScript types."""

import json
import subprocess
from contextlib import closing

import pytest

from oah.slack.manifest import build_manifest
from tests.support.agents.real_agents import node, npm
from tests.support.mocks.mock_slack import MockSlack
from tests.support.samples import slack_messages
from tests.support.samples.slack_posts import list_samples

PACKAGES = ("@slack/types@3.4.0", "@slack/web-api@8.8.0", "typescript@5.9.3")
IMPORTS = """
import type { AppMentionEvent, KnownBlock, MessageAttachment } from "@slack/types";
import type { AppsManifestCreateArguments } from "@slack/web-api";
"""

pytestmark = pytest.mark.timeout(900)


def test_documents_have_slacks_types(tmp_path):
    def compile_values(*values):
        lines = (f"const value{number}: {kind} = {json.dumps(value)};" for number, (kind, value) in enumerate(values))
        (tmp_path / "values.ts").write_text("\n".join([IMPORTS, *lines]))
        options = ("--strict", "--noEmit", "--skipLibCheck", "--module", "nodenext")
        return subprocess.run(
            [node(), "node_modules/.bin/tsc", *options, "values.ts"], cwd=tmp_path, capture_output=True
        )

    with closing(MockSlack()) as slack:
        slack.mention("again", slack.mention("first"))
    npm("install", "--no-audit", "--no-fund", "--prefix", str(tmp_path), *PACKAGES)
    posts = [*list_samples(), list_samples()[0].shorten()]
    done = compile_values(
        ('AppsManifestCreateArguments["manifest"]', build_manifest("oah")),
        ("AppMentionEvent[]", slack.events),
        ("KnownBlock[]", slack_messages.BLOCKS),
        ("MessageAttachment[]", slack_messages.ATTACHMENTS),
        *(("KnownBlock[]", each.blocks) for each in posts),
    )
    assert done.returncode == 0, done.stdout.decode()
    assert b"txt" in compile_values(("KnownBlock", {"type": "markdown", "text": "a", "txt": "a"})).stdout
