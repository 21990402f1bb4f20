"""Read the names of the blobs that sessions share."""

import pytest

from oah.core.policy.storage import shared_bases

CHECKOUT, SETUP = (
    shared_bases.name_base(shared_bases.name_subject("default", subject), expires_at=100.5, nonce="a-b")
    for subject in ("https://git.test/shop.git", shared_bases.SETUP_SUBJECT)
)
OWN = "homes/ses_1/1.pack"


def test_subjects_name_is_part_of_the_stored_format():
    assert shared_bases.name_subject("default", "setup") == "bases/default/8fb6d5f37e8055ce/"


@pytest.mark.parametrize(
    ("pack", "is_checkout", "is_setup"),
    [(f"{CHECKOUT}packs/1", True, False), (f"{SETUP}packs/1", False, True), (OWN, False, False)],
)
def test_pack_belongs_to_a_checkout_a_setup_or_a_session(pack, is_checkout, is_setup):
    assert (shared_bases.is_from_checkout(pack), shared_bases.is_from_setup(pack)) == (is_checkout, is_setup)
    assert shared_bases.is_shared(pack) is (is_checkout or is_setup)


def test_keys_lead_to_their_bases_pins_and_damaged_packs():
    pin = shared_bases.name_pin(SETUP, "ses.1", "n")
    keys = [OWN, pin, f"{CHECKOUT}packs/1", f"{CHECKOUT}packs/2{shared_bases.DAMAGE_SUFFIX}"]
    assert shared_bases.list_bases(keys) == {CHECKOUT, SETUP}
    assert shared_bases.list_marked_packs(keys) == {f"{CHECKOUT}packs/2"}
    assert shared_bases.read_pinning_session(pin) == "ses.1"


@pytest.mark.parametrize(
    ("base", "now", "expected"), [(CHECKOUT, 99.9, False), (CHECKOUT, 100, True), ("bases/a/b/other/", 1e12, False)]
)
def test_base_expires_at_the_time_in_its_name(base, now, expected):
    assert shared_bases.is_expired(base, now=now) is expected


@pytest.mark.parametrize(
    ("path", "expected"),
    [(".git/objects/ab/c", True), (".git/modules/a/packed-refs", True), (".git/HEAD", False), ("objects", False)],
)
def test_clones_objects_and_packed_refs_are_its_store(path, expected):
    assert shared_bases.is_git_store(path) is expected
