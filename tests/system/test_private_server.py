"""`oah exec` without a server, and beside `oah up`."""

import re
import signal
import subprocess
from importlib import resources

from oah.core.dialogue import profiles
from tests.support.laptop import laptop as open_laptop
from tests.support.up import Up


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
        done = laptop.exec("--agent", "shell", "--worktree", ".", "--keep", "echo new > n.txt")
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


def test_answer_rules_can_be_set_before_the_first_run():
    with open_laptop() as laptop:
        rules = laptop.home / "rules.json"
        rules.write_text('[{"action": "deny", "name": "no-rm", "matches": "rm "}]')
        laptop.oah("workspace", "update", "default", "--answers", str(rules))
        assert "no-rm" in laptop.oah("workspace", "show", "default", "--json")


def test_pause_of_the_default_pool_holds_a_run_that_has_the_users_key():
    with open_laptop() as laptop:
        directory = laptop.repository / ".oah" / profiles.PROFILES_DIR
        directory.mkdir(parents=True)
        shell = (resources.files(profiles) / "shell.toml").read_text()
        (directory / "keyed.toml").write_text(shell.replace('"shell"', '"keyed"\nprovider_env = ["MY_KEY"]', 1))
        up = Up(directory.parent, "--workers", "1", "--no-gateway", env={**laptop.env, "OAH_LEASE_SECONDS": "120"})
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
