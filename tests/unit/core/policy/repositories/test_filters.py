"""Test which blobs count as a filter's output, and which others stop a push."""

import pytest

from oah.core.model.repositories.outgoing import FilteredBlob, FilterTrial
from oah.core.policy.repositories.filters import Verdict, check_filters, classify, select_filter_variables
from oah.errors import AgentError


def blob(name="crypt", path="a.conf", **fields):
    return FilteredBlob(**{"path": path, "id": "blob", "filter": name, "commit": "0123456789abcdef"} | fields)


def trial(**fields):
    """Describe plain text that a filter with random results passes through at a checkout."""
    results = {"decoded": "blob", "encoded": "other", "file": "file", "encoded_file": "other"}
    return FilterTrial(**{"can_decode": True, "recoded": "one", "recoded_again": "two", **results} | fields)


def repeatable(recoded, **fields):
    return trial(recoded=recoded, recoded_again=recoded, **fields)


ONE_WAY = {"can_decode": False, "decoded": None}


@pytest.mark.parametrize(
    ("found", "is_final", "verdict"),
    [
        pytest.param(None, True, Verdict.NO_FILTER, id="missing"),
        pytest.param(trial(encoded="blob"), False, Verdict.FILTERED, id="filter-leaves-it-alone"),
        pytest.param(trial(encoded_file="blob"), True, Verdict.FILTERED, id="made-from-the-file"),
        pytest.param(trial(decoded="text"), False, Verdict.FILTERED, id="can-be-decrypted"),
        pytest.param(trial(decoded="text", encoded=None), False, Verdict.FILTERED, id="is-not-encrypted-twice"),
        pytest.param(trial(), True, Verdict.UNFILTERED, id="decryption-passes-it-through"),
        pytest.param(trial(decoded=None), True, Verdict.UNFILTERED, id="decryption-refuses-it"),
        pytest.param(trial(decoded="noise", file="blob"), True, Verdict.UNFILTERED, id="is-the-working-file"),
        pytest.param(trial(**ONE_WAY), True, Verdict.FILTERED, id="one-way-and-differs-from-the-file"),
        pytest.param(trial(**ONE_WAY), False, Verdict.UNFILTERED, id="one-way-and-only-in-the-history"),
        pytest.param(trial(**ONE_WAY, file="blob"), True, Verdict.UNFILTERED, id="one-way-and-the-working-file"),
        pytest.param(repeatable(None, **ONE_WAY, encoded=None), True, Verdict.FILTER_FAILS, id="fails"),
        pytest.param(repeatable("blob", decoded="text"), False, Verdict.FILTERED, id="survives-a-round-trip"),
        pytest.param(repeatable("other", decoded="noise"), True, Verdict.UNFILTERED, id="decryption-damages-it"),
        pytest.param(repeatable("blob", file="blob"), True, Verdict.UNFILTERED, id="symmetric-and-the-working-file"),
    ],
)
def test_blob_counts_only_as_the_filters_output(found, is_final, verdict):
    assert classify(blob(is_final=is_final), found) is verdict


@pytest.mark.parametrize("name", ["git-crypt", "git-crypt-staging", "crypt", "SOPS", "ansible-vault", "age", "git-age"])
def test_encrypting_filter_stops_the_push(name):
    with pytest.raises(AgentError, match=r"`a\.conf` would reach the server in plain text") as caught:
        check_filters({blob("strip", "x.nb"): trial(encoded=None), blob(name): None})
    assert caught.value.code == "publish_contains_secret"


@pytest.mark.parametrize(
    ("found", "problem", "effect", "remedy"),
    [
        (None, "the clone lacks the encrypting filter `crypt`", "would", "unlock the repository in its setup; if"),
        (trial(encoded=None), "the encrypting filter `crypt` fails", "would", "make it work"),
        (trial(), "a commit is not known to have passed through the encrypting filter `crypt`", "could", "if the"),
    ],
)
def test_refusal_names_the_cause_and_undoes_the_oldest_commit(found, problem, effect, remedy):
    with pytest.raises(AgentError) as caught:
        check_filters({blob(path="b"): found, blob(path="a", commit="f" * 16): found})
    assert caught.value.message == f"{problem}, so nothing was pushed: `a`, `b` {effect} reach the server in plain text"
    assert caught.value.hint.startswith(remedy) and "`git reset 0123456789ab~`" in caught.value.hint


@pytest.mark.parametrize("name", ["nbstripout", "image", "ident"])
@pytest.mark.parametrize(("found", "words"), [(None, "the clone lacks"), (trial(), "may not have passed")])
def test_other_filter_gives_a_warning(name, found, words):
    [warning] = check_filters({blob(name, "x.nb"): found, blob(): trial(decoded="text")})
    assert f"`{name}`" in warning and warning.endswith(": `x.nb`") and words in warning


def test_other_filter_that_fails_stops_the_push():
    with pytest.raises(AgentError, match=r"filter `strip` fails on `x\.nb`") as caught:
        check_filters({blob("strip", "x.nb"): trial(encoded=None)})
    assert (caught.value.code, caught.value.hint) == ("hook_failed", "make it work with the variables of the check")


def test_filters_get_no_variable_that_steers_git_or_the_shell():
    kept = {"PATH": "/bin", "SOPS_AGE_KEY": "key", "HOMEBREW_PREFIX": "/opt"}
    others = dict.fromkeys(("GIT_DIR", "HOME", "OAH_FILTER_PATH", "LC_ALL", "BASH_ENV", "CDPATH"), "x")
    assert select_filter_variables(kept | others) == kept
