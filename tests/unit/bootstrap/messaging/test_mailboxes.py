"""Tests for deriving mailbox rules from settings."""

from dataclasses import fields

from oah.bootstrap.messaging.mailboxes import build_mailbox_rules
from oah.services.messaging.mailboxes import MailRules
from oah.settings import MailSettings, Settings

CHANGED = MailSettings(
    default_ttl_seconds=7,
    max_ttl_seconds=8,
    max_payload_bytes=9,
    max_messages=10,
    max_mailboxes=11,
    session_messages=12,
    message_ttl_seconds=13,
    dedup_seconds=14,
    lease_seconds=15,
    max_attempts=16,
    wake_pause_seconds=17,
)


def test_every_rule_follows_its_setting() -> None:
    plain, changed = (
        build_mailbox_rules(Settings()),
        build_mailbox_rules(Settings(mail=CHANGED, limits={"input_bytes": 18})),
    )
    same = [each.name for each in fields(MailRules) if getattr(plain, each.name) == getattr(changed, each.name)]
    assert same == ["max_header_bytes"]
    assert plain == MailRules(), "the policy's defaults must equal the settings' defaults"
