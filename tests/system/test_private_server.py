"""`oah exec` without a server, and beside `oah up`."""

import json
import re
import signal
import subprocess
from contextlib import ExitStack
from importlib import resources
from pathlib import Path

from oah.core.dialogue import profiles
from tests.support import eventually
from tests.support.harnesses.laptop import find_servers
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.harnesses.up import Up
from tests.support.samples.scripts import LISTEN_LIKE_CHROMIUM


def add_keyed_agent(laptop):
    """Define a shell whose provider key is MY_KEY, and return the data directory."""
    directory = Path(laptop.oah("data", "path").strip()) / profiles.PROFILES_DIR
    directory.mkdir(parents=True)
    shell = (resources.files(profiles) / "shell.toml").read_text()
    (directory / "keyed.toml").write_text(shell.replace('"shell"', '"keyed"\nprovider_env = ["MY_KEY"]', 1))
    return directory.parent


def become(laptop, name):
    """Export a key and a PATH, and return a prompt that prints both once the file `go` exists."""
    laptop.write(f"{name}/whose", f"#!/bin/sh\necho {name}").chmod(0o755)
    laptop.env |= {"MY_KEY": f"dummy-{name}", "PATH": f"{laptop.home}/{name}:/usr/bin:/bin"}
    wait = f"echo x >> ~/starts; echo x >> {name}.starts; until [ -e go ]; do sleep 0.1; done"
    whose = 'for each in $(echo "$PATH" | tr : " "); do "$each/whose" 2>/dev/null; done'
    return f"{wait}; echo ${{MY_KEY#dummy-}} $({whose}) $(wc -l < ~/starts)"


def await_start(laptop, name, count):
    file = laptop.repository / f"{name}.starts"
    eventually(lambda: file.exists() and len(file.read_text().split()) >= count, within=200, every=0.2)


def test_two_scripts_share_one_server_and_keep_their_own_keys_through_its_kill():
    with open_laptop() as laptop, ExitStack() as cleanup:
        add_keyed_agent(laptop)
        commands = {}
        for name in ("ann", "bob"):
            commands[name] = cleanup.enter_context(
                laptop.start("--agent", "keyed", "--stdin=ignore", "--json", become(laptop, name))
            )
            cleanup.callback(commands[name].terminate)
            await_start(laptop, name, 1)
        [server] = find_servers(laptop)
        assert "dummy-" not in str(server.environ())
        assert [each["pid"] for each in json.loads(laptop.oah("worker", "list", "--json"))["items"]] == [server.pid]

        server.kill()
        for name in commands:
            await_start(laptop, name, 2)
        (laptop.repository / "go").touch()
        for name, command in commands.items():
            output, errors = command.communicate(timeout=200)
            assert (command.returncode, json.loads(output)["output"].split()) == (0, [name, name, "2"]), errors
            assert "the private server has ended" in errors
        eventually(lambda: not laptop.processes(), within=200, every=0.2)


def test_killed_command_leaves_its_run_queued_and_a_detached_run_outlasts_a_takeover():
    with open_laptop() as laptop, ExitStack() as cleanup:
        data_dir = add_keyed_agent(laptop)
        cleanup.callback(laptop.oah, "down")
        laptop.env["OAH_LEASE_SECONDS"] = "120"
        detached = laptop.exec("--agent", "keyed", "--detach", become(laptop, "ann")).stdout.strip()
        with laptop.start("--agent", "keyed", "--stdin=ignore", become(laptop, "bob")) as command:
            cleanup.callback(command.kill)
            for name in ("ann", "bob"):
                await_start(laptop, name, 1)
            command.kill()

        def list_queued():
            return json.loads(laptop.oah("run", "list", "--status", "queued", "--json"))["items"]

        [left] = eventually(list_queued, within=200)
        become(laptop, "eve")
        up = Up(data_dir, "--workers", "0", "--no-gateway", env=laptop.env)
        cleanup.callback(up.process.wait, 200)
        cleanup.callback(up.process.terminate)
        await_start(laptop, "bob", 2)
        (laptop.repository / "go").touch()
        with up.client as client:
            outputs = [client.result(client.wait(run, timeout=200))["output"].split() for run in (detached, left["id"])]
        assert outputs == [["ann", "ann", "1"], ["eve", "eve", "2"]]
        eventually(lambda: not find_servers(laptop), within=200, every=0.2)


def test_commands_run_side_by_side_keep_sessions_and_leave_nothing_running():
    with open_laptop() as laptop:
        (laptop.repository / "src").mkdir()
        laptop.env["OPENAI_API_KEY"] = "dummy-key"
        with laptop.start("--agent", "shell", "echo working; sleep 600") as other:
            try:
                first = laptop.exec(
                    "--agent", "shell", "--keep", 'echo kept > ~/note; echo "key=$OPENAI_API_KEY"', cwd="src"
                )
                assert any("working" in line for line in other.stderr)
            finally:
                other.send_signal(signal.SIGHUP)
            assert "cancelled" in other.communicate(timeout=90)[1]
        assert (first.stdout, other.returncode, laptop.processes()) == ("key=\n", 130, [])
        session = re.search(r"--session (\w+)", first.stderr)[1]
        assert laptop.exec("--session", session, "cat ~/note; git status --porcelain").stdout == "kept\n"


def test_later_commands_reach_the_results():
    with open_laptop() as laptop:
        commit = "git -c user.name=a -c user.email=a@example.com commit -q --allow-empty -m start"
        subprocess.run(commit.split(), cwd=laptop.repository, check=True)
        laptop.prefix = ("sh", "-c", 'umask 027; exec "$@"', "sh")
        script = f"{LISTEN_LIKE_CHROMIUM} && echo new > n.txt && stat -c %a n.txt"
        done = laptop.exec("--agent", "shell", "--worktree", ".", "--keep", script)
        assert done.stdout == "640\n"
        session = re.search(r"--session (\w+)", done.stderr)[1]
        assert "n.txt" in laptop.oah("session", "files", session)
        laptop.oah("session", "apply")
        laptop.oah("session", "discard")
        assert not list(laptop.repository.glob(".git/worktrees/*")) + list(
            laptop.repository.glob(".git/refs/heads/oah/*")
        )
        assert ((laptop.repository / "n.txt").read_text(), laptop.processes()) == ("new\n", [])


def test_detached_task_is_found_by_other_commands_and_survives_a_rename():
    with open_laptop() as laptop:
        try:
            laptop.exec("--agent", "shell", "--detach", "until [ -e go ]; do sleep 0.1; done; echo kept | tee ~/note")
            assert "/console/#/login" in laptop.oah("console", "--no-open")
            (laptop.repository / "go").touch()
            assert laptop.exec("--follow").stdout == "kept\n"
            other = laptop.oah("session", "create", "--agent", "shell").strip()
            probe = 'touch a; ln a ~/b; find "$HOME/../../../.." -name "*.key" -o -name "location.json"; echo end'
            assert laptop.oah("run", "submit", other, probe, "--wait") == "end\n"

            laptop.repository = laptop.repository.rename(laptop.home / "renamed")
            done = laptop.exec("-c", "cat ~/note; pwd; ls -1A")
            assert done.stdout.split() == ["kept", str(laptop.repository), ".git", "go"]
            assert "unfinished runs" not in done.stderr
        finally:
            laptop.oah("down")


def test_failed_run_is_requeued_and_followed_without_a_server():
    with open_laptop() as laptop:
        run = re.search(r"run (run_\w+) failed", laptop.exec("--agent", "shell", "cat note", code=1).stderr)[1]
        (laptop.repository / "note").write_text("repaired\n")
        assert (laptop.oah("requeue", run), laptop.processes()) == ("repaired\n", [])


def test_down_stops_a_replaced_server_and_several_runs_are_requeued():
    with open_laptop() as laptop, ExitStack() as cleanup:
        cleanup.callback(laptop.oah, "down")
        laptop.exec("--agent", "shell", "--detach", become(laptop, "ann"))
        await_start(laptop, "ann", 1)
        laptop.env["NO_PROXY"] = "intranet.example"
        failed = [json.loads(laptop.exec("--agent", "shell", "--json", "cat note", code=1).stdout) for _ in range(2)]
        laptop.oah("down")
        assert laptop.processes() == []

        laptop.write("repo/note", "repaired")
        laptop.oah("requeue", *(run["id"] for run in failed))
        for run in failed:
            assert json.loads(laptop.oah("run", "wait", run["id"], "--json"))["status"] == "completed"


def test_answer_rules_can_be_set_before_the_first_run():
    with open_laptop() as laptop:
        rules = laptop.home / "rules.json"
        rules.write_text('[{"action": "deny", "name": "no-rm", "matches": "rm "}]')
        laptop.oah("workspace", "update", "default", "--answers", str(rules))
        assert "no-rm" in laptop.oah("workspace", "show", "default", "--json")


def test_pause_of_the_default_pool_holds_a_run_that_has_the_users_key():
    with open_laptop() as laptop:
        data_dir = add_keyed_agent(laptop)
        up = Up(data_dir, "--workers", "1", "--no-gateway", env={**laptop.env, "OAH_LEASE_SECONDS": "120"})
        try:
            up.wait_for("ready: ", within=200)
            laptop.env["MY_KEY"] = "dummy-exported"
            with up.client as client:
                client.pause("pool", "default")
                with laptop.start("--agent", "keyed", "--stdin=ignore", "echo ${MY_KEY#dummy-}") as command:
                    assert any("pool default is paused" in line for line in command.stderr)
                    client.resume("pool", "default")
                    assert command.communicate(timeout=200)[0] == "exported\n"
        finally:
            up.process.terminate()
            up.process.wait(200)
