"""Leads and children on real workers."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from click.testing import CliRunner

from oah.adapters.agents.host.sandbox import launcher_pool
from oah.adapters.homes.snapshots.access import BlobSnapshots
from oah.cli.main import oah
from oah.client import Client as OahClient
from oah.core.model.sessions.delegation import MAX_MESSAGES
from oah.core.policy.delegation.texts import TIME_IS_UP
from oah.errors import Forbidden, NotFound
from oah.ports.store.fleet.commands import CommandKind, WorkerCommand
from oah.services.runs.cancel import CancelChildren
from tests.support import eventually
from tests.support.agents.scripted_agent import CANCELLED, failure
from tests.support.harnesses.agent_mail import NOW
from tests.support.harnesses.api import EPOCH
from tests.support.harnesses.delegation import OTHER, Player, call_tool, finish_task, start_lead, start_worker
from tests.support.samples.git_repos import create_repository

pytestmark = pytest.mark.expensive


@pytest.mark.journey
def test_lead_and_child_share_one_slot_and_only_the_lead_publishes(site):
    lead = start_lead(site, slots=1, repository=site.repository(), auto_publish="branch")
    lead.shell("echo draft > draft; sed -i s/1/one/ app")
    assert "Started parser" in lead("delegate", name="parser", task="Parse.")
    waited = lead.wait()
    child = Player(site)
    assert (child.read("draft"), child.turn.spec.options["permissions"]) == ("draft\n", "ask")
    assert "error" in child("delegate", name="more", task="Help.")
    child("send", to="lead", text="Tabs?")
    answered = child.wait()
    assert waited.result().endswith('to "parser"), 1 line:\nTabs?')
    assert lead("wait").startswith("error: Nobody is working")
    lead("send", to="parser", text="Yes.")
    lead.end("Started.", script="sed -i s/5/five/ app")
    assert answered.result().endswith("\nYes.")
    child.end("Parsed.", script="sed -i s/9/nine/ app; mv draft final")

    lead = Player(site)
    assert lead.turn.text.endswith("Its reply:\nParsed.")
    assert lead("apply", name="parser").splitlines() == [
        "Merged into your files, without a commit: app, final",
        "New among these: final",
        "Deleted from your files: draft",
    ]
    assert lead.read("app").split()[::4] == ["one", "five", "nine"]
    site.agent.default = []
    lead.end()
    result = site.result(lead.run)
    assert (result["code"], bool(result["publication"]), site.result(child.run)["publication"]) == (None, True, None)
    assert not any("parser" in each for each in result["warnings"])


@pytest.mark.journey
def test_apply_names_conflicts_and_merges_only_new_work(site):
    lead = start_lead(site, permissions="edit")
    lead.shell("git init -q; echo base > a; echo base > gone; echo local > .gitignore")
    child = lead.delegate()
    assert child.turn.files == {"a", "gone", ".gitignore"}
    assert lead("apply", name="parser").startswith("error: parser has not finished")
    edits = "for f in a gone local .mcp.json; do echo theirs > $f; done; rm .gitignore; printf '\\0x' > binary"
    child.end(script=edits)
    lead.shell("echo ours > a; rm gone; echo mine > local")
    lead("wait")
    *listed, _, withheld, removed = (line.rpartition(": ")[2] for line in lead("apply", name="parser").splitlines())
    assert (listed, withheld) == (["binary", "binary", ".gitignore", "a, gone, local"], ".mcp.json")
    assert removed == ".gitignore"
    assert lead.read("a") == "<<<<<<< yours\nours\n=======\ntheirs\n>>>>>>> parser\n"
    lead.shell('echo resolved > a; test ! -e .mcp.json; test -z "$(git ls-files)"')
    assert "already applied" in lead("apply", name="parser")
    lead.shell("rm binary")
    assert lead("apply", name="parser").endswith("stay as you have them in: a, binary")
    lead.shell("cp a resolved; cp local marked")
    assert "commit: binary\n" in lead("apply", name="parser", from_base="yes")
    lead.shell("mv resolved a; mv marked local")
    lead.end()
    assert "the change of parser has left conflict markers in local" in site.result(lead.run)["warnings"]
    site.submit()
    lead = Player(site)

    lead("send", to="all", text="One more.")
    Player(site).end("Added.", script="echo new > b")
    assert lead("wait").endswith("Added.")
    assert "commit: b\n" in lead("apply", name="parser")
    assert (lead.read("a"), lead("list").endswith("; applied")) == ("resolved\n", True)
    lead.end()


@pytest.mark.journey
def test_children_outlast_a_turn_and_close_with_their_lead(site):
    lead = start_lead(site, permissions="all")
    lead.delegate().end(failure("agent_exited"), script="echo half > work")
    assert "parser did not finish (failed: agent_exited" in lead("wait")
    lead.end()
    assert (
        "the change of parser was not applied; get it with: oah session apply ses_2"
        in site.result(lead.run)["warnings"]
    )
    site.client.close_session(site.session)
    assert (site.client.session("ses_2")["state"], b"+half" in site.client.session_diff("ses_2")) == ("closed", True)

    site.client.reopen_session(site.session)
    site.client.update_session(site.session, permissions="read_only")
    site.submit()
    lead = Player(site)
    assert "needs the permission to edit" in lead("apply", name="parser")
    child = lead.delegate()
    assert (child.read("work"), child.turn.spec.options["permissions"]) == ("half\n", "read_only")
    site.client.cancel(lead.run)
    assert [site.result(each.run)["status"] for each in (lead, child)] == ["cancelled"] * 2
    site.client.requeue(lead.run)
    lead = Player(site)
    assert "parser did not finish (cancelled)" in lead("wait")
    lead.end(failure("agent_exited"))
    site.result(lead.run)
    site.submit()
    lead = Player(site)
    assert "parser did not finish (cancelled)" in lead("wait")
    lead.end()
    assert any("parser was not applied" in each for each in site.result(lead.run)["warnings"])


@pytest.mark.journey
def test_lost_responses_and_a_lost_host_repeat_no_work_and_lose_no_result(site):
    start_lead(site, repository=site.repository()).end()  # Another host can restore this run's snapshot.
    site.submit(recovery={"strategy": "requeue_all", "max_attempts": 7})
    lead = Player(site)
    lead.repeat("delegate", name="parser", task="Parse.")
    child = Player(site)
    task = site.store.runs.get_run(child.run, None)
    assert (task.recovery_strategy, task.recovery_max_attempts) == ("requeue_all", 7)
    lead.repeat("send", to="parser", text="Hurry.")
    eventually(lambda: child.turn.program.steered)
    assert child("wait").count("Hurry.") == 1  # Its program may not have shown the steered text yet.
    child.end("Parsed.", script="echo 10 >> app")
    assert [each.endswith("Parsed.") for each in lead.repeat("wait")] == [True, True]
    assert [each.endswith(": app") for each in lead.repeat("apply", name="parser")] == [True, True]

    site.worker.lose_leases()
    start_worker(site)
    lead = Player(site)
    assert lead("list").endswith("not applied")
    assert lead("delegate", name="parser", task="Parse.").endswith("Parsed.")
    assert lead("wait").endswith("Parsed.")
    lead("apply", name="parser")
    assert (lead.read("app").count("10"), len(site.client.runs(parent=lead.run))) == (1, 1)
    lead.end()


@pytest.mark.release
def test_waiting_lead_continues_after_a_lost_worker(site):
    lead = start_lead(site)
    lead.delegate().end()
    lead("wait")
    site.client.pause_session("ses_2")
    lead("delegate", name="parser", task="Go on.")
    lead.end("Started.")
    lead = Player(site)
    assert "parser cannot start (session_held): session held: " in lead.turn.text
    assert "queued (session held: " in lead("list")
    assert lead("wait", seconds=1) == TIME_IS_UP
    lead.end("Still waiting.")
    site.await_status(lead.run, "waiting_tool")
    eventually(lambda: site.store.sessions.get_session(site.session, None).home.snapshot)
    site.worker.lose_leases()
    start_worker(site)
    lead = Player(site)
    assert "may have reached you before" in lead("wait")
    site.client.resume_session("ses_2")
    Player(site).end("Parsed.")
    assert lead("wait").endswith("Parsed.")
    lead.end()
    assert site.result(lead.run)["code"] is None


@pytest.mark.journey
def test_agents_that_all_wait_end_with_an_error(site):
    lead = start_lead(site)
    child = lead.delegate()
    child.wait()
    lead.end()
    reminded = Player(site)
    assert "these children wait for a message: parser" in reminded.turn.text
    reminded.end()
    assert site.result(lead.run)["code"] == "delegation_deadlock"
    assert CancelChildren(site.store, site.resources.broker)(EPOCH) == 1
    assert site.result(child.run)["status"] == "cancelled"


@pytest.mark.journey
def test_dead_letter_reaches_the_lead_and_a_loop_ends_with_an_error(site):
    lead = start_lead(site)
    lead.delegate().end()
    lead("wait")
    site.client.pause_session("ses_2")
    assert {lead("send", to="parser", text="Thanks!")[:4] for _ in range(MAX_MESSAGES)} == {"Sent"}
    assert "counts as a loop" in lead("send", to="parser", text="Thanks!")
    site.client.close_session("ses_2", cancel=True)
    site.store.message_recovery.sweep_messages(NOW)
    assert "A message from lead did not reach parser: the agent's session is closed." in lead("wait")
    lead.end()
    assert site.result(lead.run)["code"] == "message_loop"


@pytest.mark.journey
def test_scripted_child_gets_the_key_but_no_further_rights(site):
    lead = start_lead(site, env={"ANTHROPIC_API_KEY": "dummy", "OTHER": "1"})
    with OahClient(lead.turn.env["OAH_API_URL"], lead.turn.env["OAH_RUN_KEY"]) as client:
        assert list(client.create_session()["env"]) == ["ANTHROPIC_API_KEY"]
        for fields in ({"permissions": "all"}, {"delegate_to": ["codex"]}):
            with pytest.raises(Forbidden):
                client.create_session(**fields)
    lead.end()


@pytest.mark.release
def test_child_starts_in_its_leads_directory_and_its_stash_undoes_nothing(site, tmp_path):
    top = create_repository(tmp_path / "shop", {"ui/index": b"1\n"})
    (top / "ui/notes").write_text("mine\n")
    lead = start_lead(site, permissions="edit", cwd=str(top / "ui"))
    child = lead.delegate()
    assert (child.turn.spec.subdirectory, "you start in ui. The top" in child.turn.text) == ("ui", True)
    child.end(script="git stash -qu; echo 2 >> ui/index")
    assert "the work in its stashes: stash@{0}" in lead("wait")
    assert lead("apply", name="parser").endswith("that removal is withheld: ui/notes")
    assert (lead.read("notes"), lead.read("index")) == ("mine\n", "1\n2\n")
    lead.end()


@pytest.mark.release
def test_cancel_ends_an_apply_whose_filter_is_stuck(site, tmp_path, monkeypatch):
    monkeypatch.setattr(launcher_pool, "CANCEL_SECONDS", 0)
    top = create_repository(tmp_path / "shop", {"app": b"1\n", ".gitattributes": b"app filter=slow\n"})
    lead = start_lead(site, permissions="edit", cwd=str(top))
    finish_task(lead, "echo 2 >> app")
    lead.shell("git config filter.slow.clean 'touch .git/stuck; sleep 600'; touch app")
    with ThreadPoolExecutor() as threads:
        threads.submit(lead, "apply", name="parser")
        eventually((top / ".git/stuck").exists)
        site.client.cancel(lead.run)
        result = site.result(lead.run)
    assert (result["status"], (top / "app").read_text()) == ("cancelled", "1\n")
    assert "the run was cancelled" in result["diff"]["error"]


def test_lead_stops_a_child_and_reads_its_result_again(site):
    lead = start_lead(site)
    lead.delegate()
    assert "is being stopped" in lead("stop", name="parser")
    assert ["parser did not finish (cancelled" in lead("wait", name="parser") for _ in range(2)] == [True, True]
    assert "no work of yours" in lead("stop", name="parser")
    lead.end()
    assert site.result(lead.run)["status"] == "completed"


@pytest.mark.release
def test_each_task_starts_from_the_leads_files_and_only_the_leads_check_decides(site):
    lead = start_lead(site, permissions="all", repository=site.repository(check="test -f parser -a -f tests"))
    lead.shell("echo one >> app; git commit -qam own; echo draft >> app")
    child = lead.delegate()
    child.shell("git log -1 --format=%s | grep -qx own; git diff | grep -qx +draft")
    assert "HEAD is the lead's commit" in child.turn.text
    child.end(script="echo test > tests")
    assert "parser has finished" in lead("wait")
    lead("apply", name="parser")
    lead.shell("rm tests; echo code > parser")
    assert lead("list").endswith("; not applied")

    child = lead.delegate(task="Test it.")
    child.end(script="cat parser >> tests")
    lead("wait")
    assert (lead("apply", name="parser").endswith(": tests"), lead.read("tests")) == (True, "test\ncode\n")
    lead.shell("echo more >> parser")
    lead("send", to="parser", text="Review it.")
    Player(site).end(script="grep -q more parser")
    assert "no changed files" in lead("wait")
    lead.end()
    result = site.result(lead.run)
    assert (result["code"], result["check"]["status"], result["warnings"]) == (None, "passed", [])


@pytest.mark.release
def test_lead_keeps_out_work_that_has_come_again(site):
    lead = start_lead(site, permissions="edit")
    lead.shell("git init -q")
    finish_task(lead, "echo test > tests")
    lead("apply", name="parser")
    lead.shell("rm tests")
    assert lead("apply", name="parser").endswith("no longer had, in: tests")
    assert lead("apply", name="parser", only_new="yes").endswith("stay as you have them in: tests")
    lead.shell("test ! -e tests")
    assert "cannot be combined" in lead("apply", name="parser", only_new="yes", from_base="yes")
    lead.end()


@pytest.mark.release
def test_commands_get_a_childs_whole_change_or_only_its_unapplied_work(site, monkeypatch):
    def invoke(command, cwd):
        monkeypatch.chdir(cwd)
        return CliRunner().invoke(oah, command.split()[1:], env=site.command_env).exit_code

    site.client.set_secret("word", "dummy-secret-word")
    lead = start_lead(site, repository=site.repository(), env={"WORD": {"secret": "word"}})
    finish_task(lead, "echo 1 > file")
    lead("apply", name="parser")
    lead.shell("sed -i s/7/dummy-secret-word/ app")
    finish_task(lead, "echo 2 >> file; sed -i s/9/nine/ app")
    lead.end()
    [warning] = site.result(lead.run)["warnings"]
    assert invoke(warning.rpartition(": ")[2], lead.turn.spec.cwd) == 0
    assert invoke("oah session apply ses_2", site.server.clone) == 0
    assert lead.read("file") == (site.server.clone / "file").read_text() == "1\n2\n"
    assert invoke(f"oah session apply --unapplied {site.session}", site.server.clone) != 0
    with OahClient(site.command_env["OAH_API_URL"], site.client.create_key("r", scopes=["read"])["secret"]) as reader:
        assert b" 7\n 8\n-9\n+nine\n" in reader.session_diff("ses_2")
        with pytest.raises(Forbidden):
            reader.session_diff("ses_2", unapplied=True)


@pytest.mark.release
def test_ignored_files_reach_the_child_but_not_the_blob_store(site):
    lead = start_lead(site, permissions="edit")
    rules = '{"permissions": {"deny": ["Edit(/LICENSE)"], "ask": ["Write(*.lock)"]}}'
    lead.shell(f"git init -q; mkdir .claude; echo '{rules}' > .claude/settings.json")
    lead.shell("echo '*.env' > .gitignore; echo secret > my.env")
    child = lead.delegate()
    child.end(script="grep -q secret my.env; touch LICENSE a.lock free report.env")
    assert "git ignores these files that the child wrote" in lead("wait")
    assert site.client.session_diff_base("ses_2").startswith(b"PACK")
    with OahClient(site.command_env["OAH_API_URL"], site.client.create_key("r", scopes=["read"])["secret"]) as reader:
        for session, error in (("ses_2", Forbidden), (site.session, NotFound)):
            with pytest.raises(error):
                reader.session_diff_base(session)
    saved = BlobSnapshots(site.resources.blobs, 0).open(site.store.sessions.get_session("ses_2", None))
    assert {"my.env", "free"} & {each.name for each in saved.entries("")} == {"free"}
    assert [line.rpartition(": ")[2] for line in lead("apply", name="parser").splitlines()] == [
        "free",
        "free",
        "LICENSE, a.lock",
    ]
    lead.end()


@pytest.mark.parametrize("winner", ["end", "cancel"])
def test_apply_that_reaches_its_worker_too_late_merges_nothing(site, winner):
    def serve_late():
        request = {"apply": "parser", "unrestricted": True}
        serve(WorkerCommand(id=0, worker_id="w", kind=CommandKind.FILES, by="test", data=request))

    def outlast_cancel(turn):
        site.client.cancel(lead.run)
        eventually(turn.control.cancel_requested)
        serve_late()
        return CANCELLED

    lead = start_lead(site, permissions="all")
    serve = lead.turn.control.attempt.assignment.serve_files
    lead.shell("git init -q")
    child = lead.delegate()
    child.end(script="touch work")
    site.result(child.run)
    site.agent.will(outlast_cancel if winner == "cancel" else [])
    lead.end()  # The child's result starts another turn.
    assert site.result(lead.run)["status"] == ("cancelled" if winner == "cancel" else "completed")
    if winner == "end":
        serve_late()
    assert not Path(lead.turn.spec.cwd, "work").exists()


@pytest.mark.parametrize("mode", ["legacy", "2026-07-28"])
def test_official_client_delegates_with_an_ordinary_key(site, mode):
    import httpx2
    from mcp import Client
    from mcp.client.streamable_http import streamable_http_client

    def authorize(*scopes, workspace="default"):
        key = site.client.create_key("-".join((workspace, *scopes)), workspace=workspace, scopes=scopes)
        return {"authorization": f"Bearer {key['secret']}"}

    async def lead():
        async with (
            httpx2.AsyncClient(headers=runner, trust_env=False, timeout=60) as http,
            Client(streamable_http_client(url, http_client=http), mode=mode) as client,
        ):
            names = [each.name for each in (await client.list_tools()).tools]
            await client.call_tool("delegate", {**task, "repository": site.repository()["url"], "ref": "main"})
            child = Player(site)
            assert "mcp_servers" not in child.turn.spec.options
            assert child.repeat("list")[0]["code"] == "delegation_off"
            child.end("Parsed.", script="echo 10 >> app")
            results = [await client.call_tool("wait", {}), await client.call_tool("apply", {"name": "parser"})]
            return names, *(each.content[0].text for each in results)

    start_worker(site)
    url, runner = f"{site.command_env['OAH_API_URL']}/v1/mcp", authorize("read", "run")
    task = {"name": "parser", "task": "Parse.", "agent": OTHER}
    assert "'repository' is required" in call_tool(url, runner, "delegate", **task)
    names, result, patch = asyncio.run(lead())
    assert names == ["delegate", "send", "wait", "list", "apply", "stop"]
    assert result.endswith("Parsed.") and "\ndiff --git a/app" in patch and patch.endswith("+10\n")
    assert call_tool(url, runner, "wait").endswith("names: parser")
    assert call_tool(url, runner, "wait", name="parser") == result
    assert call_tool(url, runner, "wait", name="parser", page="1") == "[Page 1 of 1]\nParsed."
    assert "applied" not in call_tool(url, runner, "list")
    assert "another value of 'pool'" in call_tool(url, runner, "delegate", **task, pool="far")
    assert "lacks the scope 'run'" in call_tool(url, authorize("read"), "delegate", **task)
    site.client.create_workspace("other")
    assert "no child is named" in call_tool(url, authorize("read", "run", workspace="other"), "apply", name="parser")
