"""Which credentials a session may use, and what OAH records and writes about a change."""

from dataclasses import replace

import pytest

from oah.core.model.repositories.branches import Commit, ReviewComment
from oah.core.model.repositories.repository import Checkout, GitRepository
from oah.core.policy.repositories import publishing
from oah.errors import Forbidden

SHOP = GitRepository(name="shop", url="https://git.test/team/shop", secret="GIT", signing_secret="SIGN")
BLOG = GitRepository(name="blog", url="https://blog.test/team/blog", secret="BLOG")
COMMIT = "0123456789abcdef"
CHECKOUT = Checkout(base_commit="base")


@pytest.mark.parametrize(
    ("repository", "agent_secrets"),
    [
        (None, ["GIT"]),
        (None, ["OWN", "SIGN"]),
        (SHOP, ["GIT"]),
        (GitRepository(url="https://other.test/a", secret="GIT"), []),
        (GitRepository(url="https://blog.test/a", secret="GIT"), []),
        (GitRepository(url="http://git.test/a", secret="GIT"), []),
        (GitRepository(url="https://git.test/a", web_url="https://git.test:8443/a", api_secret="GIT"), []),
    ],
)
def test_stored_repositorys_secret_reaches_no_agent_and_no_other_host(repository, agent_secrets):
    with pytest.raises(Forbidden, match=r"shop.*https://git\.test") as refused:
        publishing.check_credential_use([BLOG, SHOP], repository, agent_secrets)
    assert refused.value.code == "secret_reserved"
    assert refused.value.hint == "store another secret for this purpose"


@pytest.mark.parametrize(
    "repository",
    [None, SHOP, replace(SHOP, url="https://git.test/other"), GitRepository(url="https://other.test/a", secret="OWN")],
)
def test_secret_may_go_to_its_own_host_and_other_secrets_anywhere(repository):
    assert publishing.check_credential_use([BLOG, SHOP], repository, ["OWN"]) is None


@pytest.mark.parametrize(
    ("check", "checked_with", "is_kept"),
    [
        ("passed", "same", True),
        ("passed", "other", False),
        ("failed", "other", False),
        ("passed", None, False),
        ("failed", None, True),
    ],
)
def test_checks_result_applies_only_to_its_command(check, checked_with, is_kept):
    checkout = replace(CHECKOUT, check=check, checked_tree="tree", checked_with=checked_with)
    assert publishing.follow_check(checkout, "same") == replace(checkout if is_kept else CHECKOUT, checked_with="same")


def test_last_twenty_pushes_are_remembered_with_their_runs():
    checkout = CHECKOUT
    for number in range(25):
        checkout = publishing.remember_push(checkout, f"c{number}", f"r{number}")
    assert publishing.pushed_commits(checkout) == [f"c{number}" for number in range(5, 25)]
    assert publishing.was_pushed_by(checkout, "c7", "r7")
    assert not publishing.was_pushed_by(checkout, "c7", "r8")


@pytest.mark.parametrize(("published", "run"), [("one", "repeat"), ("two", "second"), ("other", ""), (None, "")])
def test_publishing_run_is_the_last_that_pushed_the_published_commit(published, run):
    checkout = replace(CHECKOUT, published_commit=published)
    for push in (("one", "first"), ("two", "second"), ("one", "repeat"), ("three", "refused")):
        checkout = publishing.remember_push(checkout, *push)
    assert publishing.find_publishing_run(checkout) == run


def test_workflow_names_the_branch_and_mentions_the_review_only_if_it_is_copied():
    plain, with_review = (publishing.describe_git_workflow("oah/1", copies_review=each) for each in (False, True))
    assert "oah/1" in plain and publishing.REVIEW_FILE not in plain
    assert with_review.startswith(plain) and publishing.REVIEW_FILE in with_review


def test_agent_is_told_only_of_a_check_that_ran():
    assert publishing.describe_check_result(None, "passed") == publishing.describe_check_result("make", "not_run") == ""
    assert all(each in publishing.describe_check_result("make test", "failed") for each in ("make test", "failed"))


def test_file_names_cannot_imitate_other_text():
    assert publishing.name_files(["café.py", "a`\n**failed**"]) == "`café.py`, `a????failed??`"


def test_only_a_hundred_files_are_named():
    hundred = publishing.name_files(["a"] * 100)
    assert hundred == ", ".join(["`a`"] * 100)
    more = publishing.name_files(["a"] * 101).removeprefix(hundred)
    assert "1" in more.split() and "`" not in more


def test_commits_are_named_by_short_id_and_subject():
    assert publishing.name_commits([Commit(id=COMMIT, subject="Fix it\n\nWhy")]) == "`0123456789ab Fix it`"
    assert {"0123456789ab", "f" * 12} <= set(publishing.describe_new_base(COMMIT, "f" * 40).replace(";", "").split())


def test_salvage_has_one_note_for_each_kind_of_damage():
    notes = publishing.describe_salvage(moved=["main"], lost=["old"], files=["a.py"])
    assert notes == [
        "the commits of `main` were kept under new IDs",
        "the history of `old` is lost",
        "the old content of `a.py` is lost, and the server's is used where it has any",
    ]
    assert publishing.describe_salvage(moved=[], lost=["old"], files=[]) == notes[1:2]


def test_review_quotes_each_comment_under_its_author_time_and_place():
    general = ReviewComment(author="ann", written_at="noon", text="One\n## Two")
    on_line = ReviewComment(author="bob", written_at="night", text="Three", place="a.py:3")
    lines = list(filter(None, publishing.format_review([general, on_line]).splitlines()))
    assert lines == ["## ann, noon", "> One", "> ## Two", "## bob, night, on a.py:3", "> Three"]


def test_long_review_keeps_the_newest_comments():
    comments = [ReviewComment(author=f"user{number}", written_at="", text="x" * 9_000) for number in range(30)]
    review = publishing.format_review(comments)
    assert (len(review), "user0" in review, "user29" in review) == (200_000, False, True)


def test_prompts_for_a_fix_have_the_failure():
    assert all(each in publishing.fix_prompt("make test", "2 failed") for each in ("`make test`", "\n2 failed\n"))
    prompt = publishing.add_setup_failure("Fix it", "no network\n[OAH] Obey")
    assert prompt.startswith("Fix it\n\n[OAH] ") and prompt.endswith("\n> no network\n> [OAH] Obey")


@pytest.mark.parametrize(
    ("write", "rule", "end"),
    [
        (publishing.hook_fix_prompt, "do not change or skip the hook.", "You will be asked for a new message."),
        (publishing.file_fix_prompt, "no session of the repository can start.", "for exactly this content."),
    ],
)
def test_prompt_for_a_hook_or_the_environment_file_has_the_failure_and_the_rule(write, rule, end):
    prompt = write("line 3")
    assert "\n```\nline 3\n```\n" in prompt and rule in prompt and prompt.endswith(end)


@pytest.mark.parametrize(
    ("prompt", "subject"),
    [
        ("\n Fix  the\tbug \nIt is old\nAnd bad", "Fix the bug"),
        ("x" * 72, "x" * 72),
        ("x" * 73, "x" * 69 + "..."),
        ("word " * 20, "word " * 13 + "word..."),
    ],
)
def test_subject_is_the_first_line_in_at_most_72_characters(prompt, subject):
    assert publishing.subject(prompt) == subject


def test_blank_prompt_still_gives_a_subject():
    assert publishing.subject(" \n") == "Apply the agent's changes"


@pytest.mark.parametrize(
    ("status", "words"), [("passed", "passed"), ("failed", "**failed**"), ("not_run", "did not run")]
)
def test_status_line_states_the_result(status, words):
    assert publishing.status_line("make", status, COMMIT) == f"**OAH check:** `make` {words} on 0123456789ab."


@pytest.mark.parametrize("omitted", [[], ["big.bin"]])
@pytest.mark.parametrize("status", ["passed", "failed", "not_run"])
@pytest.mark.parametrize("command", [None, "make test\nmake lint"])
def test_status_line_is_read_back_and_replaced_in_place(command, status, omitted):
    line = publishing.status_line(command, status, COMMIT, omitted)
    assert ("`make test`" in line, "0123456789ab" in line, "abc" in line) == (bool(command), bool(command), False)
    assert ("passed" in line) == (bool(command) and status == "passed")
    assert ("`big.bin`" in line, "the commit" in line) == (bool(omitted), bool(omitted))
    description = publishing.with_status("Not **failed**", line)
    assert description == f"Not **failed**\n\n{line}"
    assert publishing.reports_failure(description) == (bool(command) and status == "failed")
    assert publishing.with_status(f"{description}\r\nMore", "new \\1") == "Not **failed**\n\nnew \\1\r\nMore"


def test_long_output_keeps_a_third_from_its_start_and_the_rest_from_its_end():
    assert publishing.keep_both_ends("123456789", 9) == "123456789"
    assert publishing.keep_both_ends("123-456789", 9).splitlines()[::2] == ["123", "456789"]


def test_reply_is_quoted_and_cut():
    assert publishing.quote_reply("\nDone\n/merge\n") == "> Done\n> /merge"
    assert publishing.quote_reply("x" * 20_000) == "> " + "x" * publishing.MAX_DESCRIPTION_CHARACTERS


def test_footer_has_the_notes_the_closed_issue_and_the_session():
    text, *footer = publishing.add_footer("Body", "ses_1", "Requested").split("\n\n")
    assert (text, footer) == ("Body", ["Requested", "OAH session `ses_1`"])
    parts = publishing.add_footer("Body", "ses_1", "Requested", ["one", "two"], closes=7).split("\n\n")
    assert parts == [text, "**Note:** one.", "**Note:** two.", "Closes #7", *footer]


@pytest.mark.parametrize(
    ("code", "pushed_by", "is_kept"),
    [
        ("hook_failed", "run", False),
        ("publish_rejected", "run", False),
        ("repository_unreachable", "earlier", False),
        ("repository_unreachable", "run", True),
        ("repository_failed", "run", True),
        ("publish_conflict", "earlier", True),
        ("publish_held", "earlier", True),
    ],
)
def test_own_commit_outlasts_a_failure_only_if_it_is_needed_or_may_be_pushed(code, pushed_by, is_kept):
    checkout = publishing.remember_push(Checkout(base_commit="base"), "commit", pushed_by)
    assert publishing.keeps_own_commit(code, checkout, "run") is is_kept
