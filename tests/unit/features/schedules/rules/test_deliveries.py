"""Test how a delivery is read, and whether it gets a run."""

import base64
import json
from datetime import UTC, datetime

import pytest

from oah.core.specs.schedule import WebhookTrigger
from oah.errors import InvalidRequest
from oah.features.schedules.model import Schedule, Trigger
from oah.features.schedules.rules.deliveries import RecentDeliveries, find_obstacle, read_delivery


@pytest.mark.parametrize(
    ("selector", "body", "key", "mismatch"),
    [
        ("groupKey", rb'{"groupKey": "{}:{alertname=\"Disk\"}"}', 's/{}:{alertname="Disk"}', None),
        ("issue.number", b'{"issue": {"number": 0}}', "s/0", None),
        ("id", b'\xef\xbb\xbf{"id": "\xc3\xa9"}', "s/é", None),
        ("id if action=opened", b'{"id": 7, "action": "opened"}', "s/7", None),
        ("id if action=opened", b'{"id": 7, "action": "closed"}', None, "no match for id if action=opened"),
        ("id", b'{"id": null}', None, "no match"),
        ("id", b'{"id": ""}', None, "no match"),
        ("id", b"7", None, "no match"),
        ("id", b"payload=%7B%7D", None, "not JSON"),
        ("id", b"\xff", None, "not JSON"),
        pytest.param("id", b"[" * 500_000, None, "not JSON", id="unclosed"),
        pytest.param("id", b"[" * 5_000 + b"]" * 5_000, None, "", id="deep"),
        (None, b"disk full", None, None),
        (None, b" ", None, "empty"),
    ],
)
def test_selector_chooses_the_key_or_ignores_the_body(selector, body, key, mismatch):
    delivery = read_delivery("s", selector, body)
    assert delivery.key == key
    assert delivery.mismatch is None if mismatch is None else mismatch in delivery.mismatch
    assert base64.b64decode(delivery.attachment["data"]) == body


def test_unusable_values_get_valid_and_distinct_keys():
    values = [
        "x" * 300 + "1",
        "x" * 300 + "2",
        "a\nb",
        "a\tb",
        "a b",
        "a\0b",
        "a\ud800b",
        "a\x1b[2Jb",
        "a\x85b",
        ["a", "c"],
    ]
    keys = {read_delivery("s", "id", json.dumps({"id": each}).encode()).key for each in values}
    assert len(keys) == len(values)
    assert all(key.startswith("s/") and key.isprintable() and len(key) <= 255 for key in keys)


@pytest.mark.parametrize(
    ("body", "equal", "paused", "runs", "outcome"),
    [
        (b'{"id": 1}', None, False, 1, None),
        (b'{"id": 1}', None, False, 2, "skipped"),
        (b'{"id": 1}', None, True, 0, "skipped"),
        (b'{"id": 1}', "run_1", True, 2, "repeated"),
        (b"{}", None, True, 2, "ignored"),
    ],
)
def test_obstacles_apply_in_order(body, equal, paused, runs, outcome):
    at = datetime(2030, 1, 1, tzinfo=UTC)
    trigger = Trigger(secret="HOOK", key_from="id", max_per_hour=2)
    schedule = Schedule(
        id="sch",
        workspace_id="w",
        name="s",
        cron="@webhook",
        webhook=trigger,
        paused=paused,
        created_at=at,
        updated_at=at,
    )
    obstacle = find_obstacle(schedule, read_delivery("s", "id", body), RecentDeliveries(equal, runs))
    assert (obstacle and obstacle[0]) == outcome


@pytest.mark.parametrize(
    "selector",
    [
        *("", " id", "a..b", ".id", "$.id", "/issue/key", "alerts[0].id", "alerts.0.id", "{{ id }}", "a b", "id if "),
        *("id if open", "id if a==b", "id if a!=b", "id if a = b", 'id if a="b"', "id if a=b or a=c", "id if a=b and"),
        "id\n",
    ],
)
def test_selector_in_another_syntax_is_refused(selector):
    with pytest.raises(InvalidRequest, match="key_from"):
        WebhookTrigger.parse({"secret": "HOOK", "key_from": selector})


@pytest.mark.parametrize("selector", ["data.issue.id", "issue.key if a.b=In Progress and webhookEvent^=jira:issue"])
def test_selector_is_accepted(selector):
    assert WebhookTrigger.parse({"secret": "HOOK", "key_from": selector}).key_from == selector
