"""`oah exec` without a server."""

import re
import signal

from tests.support.laptop import laptop as open_laptop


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
