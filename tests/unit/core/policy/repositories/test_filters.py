"""Test which blobs count as a filter's output, and that all others stop a push."""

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


@pytest.mark.parametrize("name", ["git-crypt", "nbstripout", "lfs"])
@pytest.mark.parametrize("is_final", [True, False])
@pytest.mark.parametrize(
    ("found", "problem", "effect", "remedy"),
    [
        (None, "the clone lacks the git filter `{}`", "would", "`git config filter.{}.clean COMMAND`"),
        (trial(encoded=None), "the git filter `{}` fails", "would", "make it work"),
        (trial(), "a commit is not known to have passed through the git filter `{}`", "could", "ask the agent"),
    ],
)
def test_refusal_names_the_cause_and_undoes_the_oldest_commit(name, is_final, found, problem, effect, remedy):
    trials = {
        blob(name, "filtered", commit="e" * 16): trial(encoded="blob"),
        blob(name, "b", is_final=is_final): found,
        blob("other", "c", commit="f" * 16): found,
        blob(name, "a", commit="f" * 16): found,
    }
    with pytest.raises(AgentError) as caught:
        check_filters(trials)
    error = caught.value
    assert error.code == "publish_contains_secret"
    assert (
        error.message == f"{problem.format(name)}, so nothing was pushed: `a`, `b` {effect} reach the server unfiltered"
    )
    assert remedy.format(name) in error.hint and "`git reset 0123456789ab~`" in error.hint


def test_filters_get_no_variable_that_steers_git_or_the_shell():
    kept = {"PATH": "/bin", "SOPS_AGE_KEY": "key", "HOMEBREW_PREFIX": "/opt"}
    others = dict.fromkeys(("GIT_DIR", "HOME", "OAH_FILTER_PATH", "LC_ALL", "BASH_ENV", "CDPATH"), "x")
    assert select_filter_variables(kept | others) == kept
