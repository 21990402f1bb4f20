"""Read the findings in a reviewing agent's reply."""

import pytest

from oah.core.model.forges.review import Finding
from oah.features.watches.rules.finding_tags import read_review, split_findings


@pytest.mark.parametrize(
    ("attributes", "fields"),
    [
        ('path="a.py" line="3"', {}),
        ("line=3 path='a.py' title=\"Wrong\"", {}),
        ('file="a.py"\n  lines="L3"', {}),
        ('path="a.py" line="3-5"', {"last": 5}),
        ('path="a.py" line="5 - 3"', {"last": 5}),
        ('path="a.py" line="3, 9"', {}),
        ('path="a.py" line="3" side="old" severity="High"', {"is_old": True, "severity": "high"}),
        ('path="a.py" line="3" side="RIGHT" severity="nit"', {"severity": "low"}),
        ('path="a.py" line="3" severity="odd"', {}),
        ('path="a.py" line="0"', {"first": 0, "last": 0}),
        ('path="a.py"', {"first": 0, "last": 0}),
    ],
)
def test_attributes(attributes, fields):
    expected = Finding(**{"path": "a.py", "first": 3, "last": 3, "text": "No", **fields})
    assert split_findings(f"Good\n<line-comment {attributes}> No </line-comment>") == ("Good", [expected])


@pytest.mark.parametrize(
    ("reply", "rest", "texts"),
    [
        ("- {}One</line-comment>\n1. {}Two</line-comment>\nEnd", "End", ["One", "Two"]),
        ("See {}One</line-comment>.", "See .", ["One"]),
        ("    {}One\n    and two</line-comment>", "", ["One\nand two"]),
        ("{}Open\n{}Closed</line-comment>", "{}Open", ["Closed"]),
        ("Write `{}TEXT</line-comment>`", "Write `{}TEXT</line-comment>`", []),
        ("{}Use `{}` here</line-comment>", "", ["Use `{}` here"]),
    ],
)
def test_places_of_a_tag(reply, rest, texts):
    def fill(text):
        return text.replace("{}", '<line-comment path="a.py" line="3">')

    summary, findings = split_findings(fill(reply))
    assert (summary, [each.text for each in findings]) == (fill(rest), [*map(fill, texts)])


@pytest.mark.parametrize(
    ("body", "text", "suggestion"),
    [
        ("No\n<suggestion>\n    a = 1\n\n\tb = 2\n</suggestion>\n", "No", "    a = 1\n\n\tb = 2"),
        ("No\r\n  <suggestion>\r\n      a = 1\r\n  </suggestion>", "No", "    a = 1"),
        ("No <suggestion>  a = 1</suggestion> really", "No  really", "  a = 1"),
        ("No\n<suggestion>\n</suggestion>", "No", ""),
        ("No <suggestion>a = 1", "No <suggestion>a = 1", None),
    ],
)
def test_suggestion_keeps_its_indentation(body, text, suggestion):
    [finding] = split_findings(f'<line-comment path="a.py" line="3">{body}</line-comment>')[1]
    assert (finding.text, finding.suggestion) == (text, suggestion)


@pytest.mark.parametrize(
    ("reply", "summary", "fixed", "is_clean"),
    [
        ("Fine.\n<no-findings/>", "Fine.", set(), True),
        ("<no-findings></no-findings>", "", set(), True),
        ('<fixed comment="7"/>\n<fixed comment="line comment 8"></fixed> <no-findings />', "", {7, 8}, True),
        ("Fine.", "Fine.", set(), False),
        ('Write `<no-findings/>` or `<fixed comment="7"/>`.', None, set(), False),
        ('<line-comment path="a" line="1">No</line-comment><no-findings/>', "", set(), False),
        ("<line-comment>No</line-comment><no-findings/>", "<line-comment>No</line-comment>", set(), False),
    ],
)
def test_review_is_clean_only_if_the_agent_says_so_and_has_no_finding(reply, summary, fixed, is_clean):
    found = read_review(reply)
    assert (found.summary, found.fixed, found.is_clean) == (reply if summary is None else summary, fixed, is_clean)
