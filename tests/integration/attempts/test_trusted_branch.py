"""Test what a session takes from its trusted branch, and how it publishes sensitive files."""

import pytest

from oah.core.model.sessions.project_config import ProjectFile
from oah.core.options import NEEDS_RELEASE
from tests.support.harnesses.published_session import submit_as_watch
from tests.support.mocks.git_server import BRANCH

pytestmark = pytest.mark.expensive

WORKFLOW = ".gitea/workflows/ci.yml"
COMMIT = "git add -A; git -c user.name=a -c user.email=a@example.test commit -qm Step"


def test_configuration_follows_the_trusted_branch_and_no_link_leaves_it(open_site):
    site = open_site({"CLAUDE.md": b"first rule", "shared/a/SKILL.md": b"skill", "shared/a/run": b"script"})
    links = "mkdir .claude; ln -s ../shared .claude/skills; ln -s /etc/passwd shared/a/out; chmod +x shared/a/run"
    site.server.on("main", links)
    site.client.set_repository("shop", **site.repository())
    site.open_session(repository="shop", project_config="trusted_branch")

    def run(script):
        site.agent.will(script)
        assert site.run()["error"] is None
        return site.agent.turns[-1].spec

    first = run("""echo '{"env": {"A": "agent"}}' > .claude/settings.json; echo own rule > CLAUDE.md""")
    files = {"skills/a/SKILL.md": ProjectFile(b"skill"), "skills/a/run": ProjectFile(b"script", is_executable=True)}
    assert (first.config_source, first.trusted_config.files) == ("trusted_branch", files)
    site.server.on("main", """echo '{"env": {"A": "merged"}}' > .claude/settings.json""")
    second = run("true")
    assert second.trusted_config.settings == {"env": {"A": "merged"}}
    assert ("first rule" in second.options["instructions"], "own rule" in second.options["instructions"]) == (
        True,
        False,
    )
    site.server.path.rename(site.server.path.with_name("away"))
    assert run("true").trusted_config == second.trusted_config, "the last copy applies while the server is unavailable"


def open_shop(open_site, *, needs_release=False, **fields):
    site = open_site({WORKFLOW: b"old\n", "CODEOWNERS": b"* @ann\n", "price": b"1\n"})
    site.client.set_repository("shop", **site.repository(**fields))
    site.open_session(repository="shop")
    if needs_release:
        site.store.sessions.update_session(site.session, None, {"options": {NEEDS_RELEASE: True}})
    return site


def publish(site, script, **fields):
    site.agent.will(script)
    return site.run(publish={"pull_request": True, "title": "Work", "body": "Text"}, **fields)


def find_hold(site):
    return site.store.sessions.get_session(site.session, None).checkout.hold


def release(site, commit, *, by="watch:shop:ann"):
    publish = {"pull_request": True, "skip_agent": True}
    return site.result(submit_as_watch(site, site.session, record={"releases": commit}, by=by, publish=publish))


@pytest.mark.release
def test_run_and_pull_request_name_sensitive_files_also_if_they_are_renamed(open_site):
    site = open_shop(open_site, sensitive_files=["deploy/*.sh"])
    script = f"echo new > {WORKFLOW}; {COMMIT}; echo old > {WORKFLOW}"
    script += "; mv CODEOWNERS owners; mkdir deploy; echo > deploy/a.sh; echo > GEMINI.md"
    names = "`CODEOWNERS`, `GEMINI.md`, `deploy/a.sh`"  # The workflow's draft is folded away.
    folded, sensitive = publish(site, script)["warnings"]
    assert (folded.startswith("OAH folded"), sensitive) == (True, f"the push changes sensitive files: {names}")
    site.server.on("main", "echo rule > CLAUDE.md")
    merge = "git -c user.name=a -c user.email=a@example.test merge -q --no-edit origin/main"
    assert publish(site, f"{merge}; echo 2 > price")["warnings"] == []
    assert site.server.pull_requests[0].status.endswith(f"**Sensitive files:** {names}.")


def test_hold_lasts_until_a_writer_releases_exactly_the_shown_commit(open_site):
    site = open_shop(open_site, needs_release=True)
    assert publish(site, "echo 2 > price")["error"] is None
    pushed = site.server.head()
    assert (
        publish(site, f"echo '* -diff' > .gitattributes; printf 'new\\033\\n' > {WORKFLOW}")["code"] == "publish_held"
    )
    first = find_hold(site)
    assert (first.files, first.patch.endswith("-old\n+new\\x1b\n")) == (f"`{WORKFLOW}`", True)
    assert release(site, first.commit, by="key:other")["code"] == "publish_held"
    assert site.result(site.client.publish(site.session)["id"])["code"] == "publish_held"

    site.worker.stop()
    site.start_worker()
    assert publish(site, "echo 3 > price")["code"] == "publish_held"
    assert (release(site, first.commit)["code"], site.server.head()) == ("publish_held", pushed)
    second = find_hold(site)
    assert release(site, second.commit)["error"] is None
    assert (site.server.head(BRANCH), find_hold(site)) == (second.commit, None)
    assert publish(site, "echo 4 > price")["error"] is None


def test_commits_on_an_older_base_cannot_bring_back_its_workflow(open_site):
    site = open_shop(open_site, needs_release=True)
    site.server.on("main", f"echo safer > {WORKFLOW}")
    assert publish(site, "git reset -q --hard HEAD~; echo 2 > price")["code"] == "publish_held"
    assert (find_hold(site).patch.endswith("-safer\n+old\n"), site.server.head()) == (True, None)
