"""Who may instruct the Slack bridge, and where."""

import pytest

from oah.slack.rules.access import AccessRules, find_channel_refusal, find_person_refusal, name_actor

OPEN = AccessRules(channels={})
LISTED = AccessRules(channels={}, users=frozenset({"U1", "Lead@Example.org"}))
ANYONE = AccessRules(channels={}, allows_anyone=True)
SHARED = "it is shared with another organisation; use a channel of your own"
PUBLIC = "it is public, so every member can join it; make it private, or start the bridge with --user or --anyone"
FULL = "only full members may instruct OAH"
FOREIGN = "only members of this Slack workspace may instruct OAH"
UNLISTED = "you are not on the list of people who may instruct OAH"


@pytest.mark.parametrize(
    ("fields", "rules", "refusal"),
    [
        ({}, OPEN, None),
        ({"is_ext_shared": True}, ANYONE, SHARED),
        ({"is_pending_ext_shared": True}, LISTED, SHARED),
        ({"is_shared": True, "is_org_shared": True}, OPEN, None),
        ({"is_im": True}, OPEN, "it is a direct message; use a channel"),
        ({"is_mpim": True}, OPEN, "it is a direct message; use a channel"),
        ({"is_archived": True}, OPEN, "it is archived; unarchive it"),
        ({"is_member": False}, OPEN, "the app is not a member; invite it with /invite"),
        ({"is_private": False}, OPEN, PUBLIC),
        ({"is_private": False}, LISTED, None),
        ({"is_private": False}, ANYONE, None),
    ],
)
def test_channel_must_be_the_teams_own(fields, rules, refusal):
    assert find_channel_refusal({"is_member": True, "is_private": True} | fields, rules) == refusal


@pytest.mark.parametrize(
    ("fields", "rules", "refusal"),
    [
        ({}, OPEN, None),
        ({"is_bot": True}, LISTED, "apps may not instruct OAH"),
        ({"is_app_user": True}, ANYONE, "apps may not instruct OAH"),
        ({"deleted": True}, LISTED, FULL),
        ({"is_restricted": True}, LISTED, FULL),
        ({"is_ultra_restricted": True}, ANYONE, FULL),
        ({"is_stranger": True}, LISTED, FOREIGN),
        ({"team_id": "T2"}, LISTED, FOREIGN),
        ({"team_id": "E1", "enterprise_user": {"teams": ["T2", "T1"]}}, OPEN, None),
        ({"team_id": "E1", "enterprise_user": {"teams": ["T2"]}}, OPEN, FOREIGN),
        ({"team_id": "E1", "enterprise_user": {}}, OPEN, FOREIGN),
        ({}, LISTED, None),
        ({"id": "U2"}, LISTED, UNLISTED),
        ({"id": "U2", "profile": {"email": "lead@example.ORG"}}, LISTED, None),
        ({"id": "U2", "profile": {"email": "other@example.org", "real_name": "U1"}}, LISTED, UNLISTED),
    ],
)
def test_only_listed_full_members_may_instruct(fields, rules, refusal):
    assert find_person_refusal({"id": "U1", "team_id": "T1"} | fields, "T1", rules) == refusal


@pytest.mark.parametrize(
    ("profile", "actor"),
    [
        ({"email": "o'x+1@example.org"}, "o'x+1@example.org"),
        ({"email": "jö@example.org"}, "U1"),
        ({}, "U1"),
        (None, "U1"),
    ],
)
def test_actor_is_the_address_if_the_api_accepts_it(profile, actor):
    assert name_actor({"id": "U1", "profile": profile}) == actor
