"""Claude Code and Codex work in a session's own directories, which share one mount."""

import pytest

from tests.support.agents.conformance import SECONDS, unique
from tests.support.agents.real_agents import PROGRAMS, environment, program_of

pytestmark = pytest.mark.timeout(900)


@pytest.mark.parametrize("agent", ["claude-code-direct", "codex-direct", "claude-code-acp", "codex-acp"])
def test_agent_links_files_and_finds_its_current_run(stack, agent):
    client, model, program = stack.fleet.client, stack.model, PROGRAMS[program_of(agent)]
    env = environment(agent, model.url, stack.root / unique(), key="dummy")
    del env["PATH"]

    def run_command(session, command):
        prompt = model.plan(program.call_shell(command, escalate=False), "Done.")
        return client.execute(prompt, session=session, timeout=SECONDS, check=True)

    session = client.create_session(agent, env=env, permissions="all")["id"]
    run_command(session, 'echo one > ~/cached && ln ~/cached linked && ln linked "$TMPDIR/temporary"')
    load = 'set -a; . "$OAH_SCRATCH/run.env"; set +a'
    progress = 'curl -fsS -H "Authorization: Bearer $OAH_RUN_KEY" "$OAH_API_URL/v1/runs/$OAH_RUN_ID/progress" --json {}'
    run = run_command(session, f'{load}; {progress} && echo $OAH_RUN_ID $(stat -c %h linked) "$(pwd -P)" > seen')
    work = stack.fleet.data_dir / "work" / session
    assert client.download_file(session, "seen").decode().split() == [run["id"], "3", str(work)]
    client.close_session(session)

    if program.binary == "codex":  # Its own sandbox mounts the directories again.
        session = client.create_session(agent, env=env, permissions="edit")["id"]
        run_command(session, "test -w /var/tmp || echo confined > seen")
        assert client.download_file(session, "seen") == b"confined\n"
        client.close_session(session)
