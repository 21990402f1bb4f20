"""Test what a session takes from its trusted branch."""

import pytest

from oah.core.model.project_config import ProjectFile

pytestmark = pytest.mark.expensive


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
