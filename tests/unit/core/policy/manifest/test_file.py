"""Test how the file of `oah apply` is read, and how its tables combine with the stored values."""

import pytest

from oah.core.policy.manifest.file import parse_manifest
from oah.core.policy.manifest.tables import SCHEDULE
from oah.errors import InvalidRequest

TIMED = '[schedules.a]\ncron = "@daily"\nrun.input = "x"\n'
HOOKED = '[schedules.a]\ncron = "@webhook"\nrun.input = "x"\nwebhook.secret = "HOOK"\n'
WEBHOOK = '[webhooks.a]\nurl = "https://a.test"\nsecret = "SIGN"\n'
BASE = {"cron": "@daily", "run": {"input": "x"}}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "defines no"),
        ("[repositories]", "defines no"),
        ("[schedule.a]", "line 1: expected the tables"),
        ("[[schedules]]", "line 1: expected the tables"),
        ('[workspace]\n[defaults]\nsecret = "A"', "line 2: .defaults. applies only to repositories"),
        ('[schedules]\ncron = "@daily"', "line 2: cron is not a table"),
        (TIMED.replace(".a]", ".A]"), "line 1: .*name"),
        (TIMED + "pasued = false", "line 4: unknown field pasued"),
        (TIMED + "session.modle = false", "line 4: unknown field modle"),
        (TIMED + 'session.env.agent = "shell"', "line 4: agent is among the variables"),
        (TIMED + 'webhook.secret = "HOOK"', "needs the cron expression @webhook"),
        (TIMED.replace('"x"', '" "'), "run.input is empty"),
        (TIMED.replace("@daily", "@webhook"), "needs webhook.secret"),
        (HOOKED + 'webhook.key_from = "$.id"', "line 5: .*key_from"),
        (HOOKED + "run.publish = {}", "cannot publish"),
        (HOOKED + 'overlap = "skip"', "deliveries queue"),
        (WEBHOOK + 'events = ["run.done"]', "line 4: .*unsupported webhook event"),
        (WEBHOOK + "timeout_seconds = 99", "line 4: .*timeout_seconds must be"),
        (WEBHOOK + WEBHOOK.replace(".a]", ".b]"), "line 5: .*another webhook has this URL"),
        (WEBHOOK.replace("https", "ftp"), "line 2"),
        ('[webhooks.a]\nurl = "https://a.test"', "secret"),
        ("[workspace]\nmax_active_runs = -1", "max_active_runs must be 0 to"),
        ('[workspace.budget]\nperiod = "day"', "a budget needs"),
        ("[workspace.person_budget]\nmax_tokens = 1\nstop_active_runs = true", "line 3"),
    ],
)
def test_mistake_names_its_line(text, message):
    with pytest.raises(InvalidRequest, match=message):
        parse_manifest("f.toml", text)


def test_value_in_place_of_a_secrets_name_is_not_repeated():
    with pytest.raises(InvalidRequest, match="not its value") as caught:
        parse_manifest("f.toml", WEBHOOK.replace("SIGN", "whsec_ZHVtbXk"))
    assert "ZHVtbXk" not in f"{caught.value.message} {caught.value.hint}"


@pytest.mark.parametrize(
    ("stored", "lines", "merged", "pruned"),
    [
        ({"timezone": "CET"}, "", {"timezone": "CET"}, {}),
        ({"timezone": "CET"}, "timezone = false", {}, {}),
        ({"paused": True}, "", {"paused": True}, {"paused": True}),
        ({"paused": True}, "paused = false", {}, {}),
        (
            {"session": {"env": {"A": "1", "B": {"secret": "B"}}}},
            "session.env = { B = false, C = 3 }",
            {"session": {"env": {"A": "1", "C": "3"}}},
            {"session": {"env": {"C": "3"}}},
        ),
        ({"session_id": "ses_1"}, 'session.agent = "a"', {"session": {"agent": "a"}}, {"session": {"agent": "a"}}),
        (
            {"session": {"repository": {"name": "a", "ref": "b"}}},
            'session.cwd = "/a"',
            {"session": {"cwd": "/a"}},
            {"session": {"cwd": "/a"}},
        ),
        (
            {"run": {"input": "y", "output_schema": {"required": ["a"]}}},
            "run.output_schema = { additionalProperties = false }",
            {"run": {"input": "x", "output_schema": {"additionalProperties": False}}},
            {"run": {"input": "x", "output_schema": {"additionalProperties": False}}},
        ),
    ],
)
def test_table_is_merged_with_the_stored_fields(stored, lines, merged, pruned):
    wanted = parse_manifest("f.toml", TIMED + lines).schedules["a"]
    assert SCHEDULE.overlay(BASE | stored, wanted) == BASE | merged
    assert SCHEDULE.prune(BASE | stored, wanted) == BASE | pruned
