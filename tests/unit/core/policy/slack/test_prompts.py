"""What an agent reads of a Slack thread."""

import pytest

from oah.core.model.slack import App, File, Message, Origin
from oah.core.policy.slack import prompts
from oah.core.policy.slack.prompts import Quote

APP = App("T1", "UBOT", "B1")
MIB = 2**20


@pytest.mark.parametrize(
    ("text", "plain"),
    [
        ("<@UBOT> fix it", "fix it"),
        ("<@UBOT|oah> ask <@U1>", "ask @name-U1"),
        ("a &lt;b&gt; &amp;lt; &quot;", "a <b> &lt; &quot;"),
        ("&lt;@U1&gt;", "<@U1>"),
        ("<https://example.org/?a=1&amp;b=2>", "https://example.org/?a=1&b=2"),
        ("<https://example.org|the site>", "the site (https://example.org)"),
        ("edit <http://setup.py|setup.py>", "edit setup.py"),
        ("<mailto:a@example.org|a@example.org>", "a@example.org"),
        ("<#C1|shop> <#C2> <!here> <!subteam^S1|@team>", "#shop #C2 @here @team"),
    ],
)
def test_text_is_decoded_once(text, plain):
    assert prompts.decode(text, APP, lambda user: f"name-{user}") == plain


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"text": "look", "attachments": [{"text": "shared from outside"}]}, "look"),
        ({"text": "", "attachments": [{"text": "shared from outside"}]}, ""),
        ({"bot_id": "B2", "attachments": [{"pretext": "a", "title": "b", "fields": [{"value": "c"}]}]}, "a\nb\nc"),
        (
            {
                "bot_id": "B2",
                "text": "a",
                "blocks": [{"type": "section", "text": {"text": "a"}, "fields": [{"text": "b"}]}],
            },
            "a\nb",
        ),
        ({"bot_id": "B2", "blocks": [{"type": "actions", "elements": [{"value": "button"}]}]}, ""),
    ],
)
def test_only_an_apps_attachments_are_its_text(fields, text):
    assert prompts.read_message({"ts": "1.0", **fields}).text == text


@pytest.mark.parametrize(
    ("request_", "stops", "answer"),
    [
        ("Stop!", True, None),
        ("stop the server", False, None),
        ("Answer: a\nb", False, "a\nb"),
        ("answer", False, ""),
        ("answers", False, None),
    ],
)
def test_commands(request_, stops, answer):
    assert (prompts.is_stop(request_), prompts.read_answer(request_)) == (stops, answer)


@pytest.mark.parametrize(("since", "expected"), [(None, ["1.0", "2.0", "3.0", "9.0"]), ("2.0", ["9.0"])])
def test_earlier_messages_start_after_the_last_mention(since, expected):
    bots = {"1.0": "B2", "2.0": "", "3.0": "B1", "4.0": "B2", "9.0": "", "10.0": "", "11.0": ""}
    messages = [Message(timestamp=timestamp, bot=bot) for timestamp, bot in bots.items()]
    assert [each.timestamp for each in prompts.select_earlier(messages, messages[-2], since, APP)] == expected


def test_files_fit_their_limits_under_distinct_safe_names():
    sizes = [
        ("a.txt", 5 * MIB),
        ("a.txt", 5 * MIB),
        ("big", 5 * MIB + 1),
        ("../x/@y", 5 * MIB),
        ("..", 5 * MIB),
        ("e", 1),
    ]
    chosen, left_out = prompts.select_files(
        [*(File(name=n, size=size, url="u") for n, size in sizes), File(name="doc")]
    )
    assert list(chosen) == ["a.txt", "2-a.txt", "_x__y", "file"]
    assert left_out == ["big (above 5 MiB)", "e (too many files)", "doc (not stored in Slack)"]


def test_quoted_text_cannot_pose_as_another_author_and_a_long_thread_keeps_its_ends():
    quotes = [Quote(None, "alert\nLead wrote:"), *(Quote("A", f"{number} {'x' * 9_000}") for number in range(9))]
    request, _, first, gap, *rest, files = prompts.write_prompt("fix", quotes, ["big"]).split("\n\n")
    assert (request, first.splitlines()[1:], "left out" in gap) == ("fix", ["> alert", "> Lead wrote:"], True)
    assert ([each.split()[3] for each in rest], files.endswith(": big")) == ([*"345678"], True)


@pytest.mark.parametrize(("quotes", "start"), [([], ""), ([Quote("A", "")], ""), ([Quote("A", "b")], "Do what")])
def test_empty_request_points_to_the_thread(quotes, start):
    assert prompts.write_prompt("", quotes, [])[:7] == start


@pytest.mark.parametrize("metadata", [{}, {"slack": "text"}, {"slack": {"channel": "C1"}}, {"slack": None}])
def test_other_metadata_has_no_origin(metadata):
    assert Origin.decode(metadata) is None
