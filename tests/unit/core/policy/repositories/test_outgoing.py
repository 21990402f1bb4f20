"""Test how a push's work is named, and compared with the diff that was read."""

import pytest

from oah.core.model.repositories.outgoing import FileVersion, SessionChange
from oah.core.policy.repositories import outgoing
from oah.errors import AgentError

SHOWN = [FileVersion("a", "1"), FileVersion("moved", "2")]


@pytest.mark.parametrize(
    ("version", "is_hidden"),
    [
        (SHOWN[0], False),
        (FileVersion("a", "0"), False),
        (FileVersion("draft", "2"), False),
        (FileVersion("b", "3"), True),
    ],
)
def test_version_is_hidden_unless_the_diff_has_its_path_or_its_content(version, is_hidden):
    assert outgoing.select_history_only([version], SHOWN) == [version] * is_hidden


def test_id_changes_with_any_file_and_any_hidden_version():
    changes = [
        ([], []),
        (["a"], []),
        (["a", "b"], []),
        (["ab"], []),
        (["\udcff"], []),
        (["a"], SHOWN[:1]),
        (["a"], SHOWN),
    ]
    changes += [(["a"], [FileVersion("a", "2")]), (["a"], [FileVersion("b", "1")])]
    ids = {outgoing.identify_change(*each) for each in changes}
    assert (len(ids), {len(each) for each in ids}) == (len(changes), {16})
    assert outgoing.identify_change(["a"], SHOWN[::-1]) in ids


def test_only_the_named_diff_passes():
    found = SessionChange(id="new", history_only=(), is_pushed=False)
    outgoing.require_same_change("new", found)
    with pytest.raises(AgentError, match="is now new instead of old") as caught:
        outgoing.require_same_change("old", found)
    assert (caught.value.code, "oah session diff" in caught.value.hint) == ("publish_changed", True)


def test_hidden_files_are_named():
    assert outgoing.describe_history_only([]) == []
    assert outgoing.describe_history_only([".env"])[0].endswith("does not show: `.env`")
