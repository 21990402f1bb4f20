"""The README's quick start: one `oah exec` in a new repository, with only an agent installed and its key exported."""

import json
import os
import re
import time
from pathlib import Path

import pytest

from oah.adapters.mock_model import TOKENS, WRONG_KEY, Response, mock_model
from tests.support import eventually
from tests.support.agents.conformance import find_plan_file
from tests.support.agents.real_agents import PROGRAMS, install, package_of, path, program_of
from tests.support.harnesses.laptop import find_servers
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.harnesses.up import Up

pytestmark = pytest.mark.timeout(900)

ARGUMENTS = {"claude-code": "--verbose", "codex": "-c model_verbosity=low"}
FULL = bool(os.environ.get("OAH_TEST_FULL"))
REPLY = "Created **hello.txt**:\n\n```\nhello\n```"


@pytest.fixture
def model():
    with mock_model() as server:
        yield server


@pytest.fixture
def laptop(agent, model):
    with open_laptop() as opened:
        provider, suffix = ("OPENAI", "/v1") if agent.startswith("codex") else ("ANTHROPIC", "")
        opened.env |= {f"{provider}_API_KEY": "dummy-exported-key", f"{provider}_BASE_URL": model.url + suffix}
        opened.env["PATH"] = path(package_of(agent))
        if agent == "claude-code-direct":  # It needs no Node.
            opened.env["PATH"] = f"{install('claude-code')}:/usr/bin:/bin"
        opened.options = ["--env", f"HTTPS_PROXY={model.url}"]  # Keeps requests for announcements on this machine.
        if agent in PROGRAMS:  # With arguments, the screen is chosen.
            opened.options += ["--env", f"OAH_AGENT_ARGS={ARGUMENTS[agent]}"]
        yield opened


@pytest.mark.parametrize(
    "agent", ["claude-code-direct", "codex-direct", "claude-code-acp", "codex", *(["claude-code", "codex-acp"] * FULL)]
)
def test_one_command_delegates_asks_once_and_returns_reply_diff_and_tokens(laptop, model, agent):
    program = PROGRAMS[program_of(agent)]
    (laptop.repository / "greet.sh").write_text("echo hello > hello.txt")
    delegate = program.call_subagent(model.plan(program.call_shell("sh greet.sh"), "Part done."))
    wait = Response(tool="collaboration.wait_agent") if program.binary == "codex" else "Started."
    done = laptop.exec(f"Add a greeting {model.plan(delegate, wait, REPLY)}", input="yes\n")
    assert done.stdout == REPLY + "\n", done.stderr
    assert done.stderr.count("(permission)") == 1
    for text in ("private server", f"using the agent {agent}\n", "_API_KEY, ", "+hello\n", f"{5 * TOKENS} input"):
        assert text in done.stderr
    assert laptop.processes() == []
    assert not any(
        b"dummy-exported-key" in file.read_bytes()
        for file in Path(laptop.oah("data", "path").strip()).glob("*.*")
        if file.is_file()
    )


@pytest.mark.parametrize("agent", ["codex-direct"])
def test_yes_approves_and_piped_text_reaches_the_model(laptop, model):
    prompt = model.plan(PROGRAMS["codex"].call_shell("touch here"), REPLY)
    assert json.loads(laptop.exec("--yes", "--json", prompt, input="id\n1\n2\n").stdout)["diff"]["files"] == 1
    assert model.requests_containing(f"{prompt}\n\nid\n1\n2")


@pytest.mark.parametrize("agent", ["codex-direct"])
def test_wrong_key_fails_with_the_providers_message(laptop):
    laptop.env["OPENAI_API_KEY"] = WRONG_KEY
    done = laptop.exec("Create hello.txt", code=1)
    assert done.stdout == ""
    assert "provider_authentication" in done.stderr
    assert "Incorrect API key provided" in done.stderr


@pytest.mark.parametrize("agent", ["codex-direct"])
def test_project_keeps_its_agent_beside_another_program_and_key(laptop, model, agent):
    laptop.env["PATH"] = f"{install('claude-code')}:{laptop.env['PATH']}"
    laptop.env |= {"ANTHROPIC_API_KEY": "dummy-exported-key", "ANTHROPIC_BASE_URL": model.url}
    assert "several agents are installed" in laptop.exec("hello", code=2).stderr
    laptop.exec("--agent", agent, "hello")
    assert f"using the agent {agent}, which this project used last\n" in laptop.exec("hello").stderr


LOGINS = [
    ("claude-code-direct", None),
    ("claude-code-acp", None),
    ("claude-code-direct", "CLAUDE_CONFIG_DIR"),
    ("claude-code-acp", "CLAUDE_CONFIG_DIR"),
    ("claude-code", "CLAUDE_CODE_OAUTH_TOKEN"),
    ("claude-code-acp", "CLAUDE_CODE_OAUTH_TOKEN"),
]


@pytest.mark.parametrize(("agent", "variable"), LOGINS if FULL else LOGINS[:2])
def test_claude_subscription_applies(laptop, model, variable):
    directory, token = laptop.home / ".claude", "dummy-subscription-token"
    directory.mkdir()
    login = {"accessToken": token, "expiresAt": int(time.time() + 86_400) * 1000, "scopes": ["user:inference"]}
    (directory / ".credentials.json").write_text(json.dumps({"claudeAiOauth": login}))
    del laptop.env["ANTHROPIC_API_KEY"]
    if variable:
        laptop.env[variable] = token if variable.endswith("TOKEN") else str(directory)
    assert laptop.exec("hello [[say:Hi.]]").stdout == "Hi.\n"
    assert model.requests_containing("hello")[0].key == token


@pytest.mark.parametrize("agent", ["codex-direct"])
def test_codex_home_supplies_the_login_but_approves_nothing(laptop, model):
    directory = laptop.home / ".codex"
    directory.mkdir()
    (directory / "auth.json").write_text('{"OPENAI_API_KEY": "dummy-stored-login"}')
    provider = f'name = "mock", base_url = "{model.url}/v1", requires_openai_auth = true'
    (directory / "config.toml").write_text(f'model_provider = "mock"\nmodel_providers.mock = {{{provider}}}')
    del laptop.env["OPENAI_API_KEY"]
    laptop.env["CODEX_HOME"] = str(directory)
    write_file(directory / "rules/default.rules", 'prefix_rule(["touch"], decision="allow")')
    done = laptop.exec(f"hello {model.plan(PROGRAMS['codex'].call_shell('touch one'), 'Hi.')}", input="yes\n")
    assert (done.stdout, done.stderr.count("(permission)")) == ("Hi.\n", 1)
    assert model.requests_containing("hello")[0].key == "dummy-stored-login"


def write_file(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def continue_session(laptop, done):
    laptop.options = ["--session", re.search(r"--session (\w+)", done.stderr)[1]]


@pytest.mark.parametrize("agent", ["claude-code-direct"])
def test_second_prompt_gets_the_new_key_deny_rules_and_git_identity(laptop, model):
    key = laptop.env.pop("ANTHROPIC_API_KEY")
    failed = laptop.exec("hello", code=1)
    assert "hint: export ANTHROPIC_API_KEY" in failed.stderr

    laptop.env["ANTHROPIC_API_KEY"] = key
    write_file(laptop.home / ".claude/settings.json", '{"permissions": {"deny": ["Read(./.env)", "Read(~/keys/**)"]}}')
    write_file(laptop.home / ".gitconfig", "[user]\nname = Own Name\nemail = own@example.com\n")
    files = [laptop.repository / ".env", laptop.home / "keys/one"]
    for file in files:
        write_file(file, "private-content")
    reads = [Response(tool="Read", arguments={"file_path": str(file)}) for file in files]
    identity = PROGRAMS["claude-code"].call_shell("git var GIT_AUTHOR_IDENT")
    continue_session(laptop, failed)
    laptop.exec("--yes", model.plan(*reads, identity, "Done."))
    sent = json.dumps([request.body for request in model.requests])
    assert "Own Name <own@example.com>" in sent and "private-content" not in sent


@pytest.mark.parametrize("agent", ["claude-code-direct"])
def test_own_configuration_directory_approves_nothing(laptop, model):
    settings = {"permissions": {"defaultMode": "acceptEdits", "allow": ["Bash(touch:*)"]}}
    write_file(laptop.home / ".claude/settings.json", json.dumps(settings))
    laptop.env["CLAUDE_CONFIG_DIR"] = str(laptop.home / ".claude")
    calls = map(PROGRAMS["claude-code"].call_shell, ("mkdir one", "touch two"))
    done = laptop.exec(model.plan(*calls, "Done."), input="no\nno\n")
    assert done.stderr.count("(permission)") == 2
    assert sorted(os.listdir(laptop.repository)) == [".git"]


@pytest.mark.parametrize("agent", ["codex-direct"])
def test_codex_rules_apply_and_a_key_stays_with_its_endpoint(laptop, model):
    rules = 'prefix_rule(["touch", "one"], decision="forbidden")\nprefix_rule(["touch"], decision="allow")'
    write_file(laptop.home / ".codex/rules/default.rules", rules)
    calls = map(PROGRAMS["codex"].call_shell, ("touch one", "touch two"))
    done = laptop.exec("--keep", model.plan(*calls, "Done."), input="yes\n")
    assert done.stderr.count("(permission)") == 1
    assert sorted(os.listdir(laptop.repository)) == [".git", "two"]

    laptop.env |= {"OPENAI_API_KEY": "dummy-other-key", "OPENAI_BASE_URL": f"{model.url}/other/v1"}
    continue_session(laptop, done)
    assert "OPENAI_API_KEY was not sent" in laptop.exec("more", code=1).stderr
    assert {request.key for request in model.requests} == {"dummy-exported-key"}


@pytest.mark.parametrize("agent", ["claude-code-direct"])
def test_conversation_moves_between_the_terminal_and_the_console(laptop, model, agent):
    data_dir, up = Path(laptop.oah("data", "path").strip()), None
    laptop.env |= {"HTTPS_PROXY": model.url, "NO_PROXY": "127.0.0.1", "OAH_LEASE_SECONDS": "120"}
    try:
        assert "oah down" in laptop.type("first-prompt")
        plan = model.plan(PROGRAMS[program_of(agent)].call_shell("touch here"), "Done.")
        shown = laptop.type("-c", plan, answers=["no, use logging"])
        assert "starting a private server" not in shown and not (laptop.repository / "here").exists()

        up = Up(data_dir, "--workers", "0", "--no-gateway", env=laptop.env)
        up.wait_for("ready: ", within=200)
        eventually(lambda: "private_main" not in str(laptop.processes()), within=200, every=0.5)
        with up.client as client:
            [session] = client.sessions(state="closed")
            assert [each["status"] for each in client.runs(session=session["id"])] == ["completed"] * 2
            client.update_session(client.reopen_session(session["id"])["id"], model="other-model")
            run = client.submit(session["id"], "console-prompt")
            eventually(lambda: client.run(run["id"])["status"] != "queued", within=200, every=0.2)
            laptop.type("-c", "last-prompt")
            run = client.run(run["id"])
        assert (run["status"], run["attempt"]) == ("completed", 1)
        # The program also sends single prompts to the model, for example to get a title.
        prompts = ("first-prompt", "use logging", "console-prompt", "last-prompt")
        bodies = [each.body for each in model.requests if all(text in json.dumps(each.body) for text in prompts)]
        assert "other-model" in [body["model"] for body in bodies]
    finally:
        laptop.oah("down")
        if up is not None:
            up.process.terminate()
            up.process.wait(200)
    eventually(lambda: not laptop.processes(), within=200, every=0.5)


@pytest.mark.parametrize("agent", ["claude-code-direct"])
def test_crash_brings_back_a_persons_question_and_quarantines_that_of_a_script(laptop, model):
    def show(run):
        return json.loads(laptop.oah("run", "show", run, "--json"))

    def crash(*runs):
        eventually(lambda: all(show(run)["question"] for run in runs), within=200, every=0.5)
        [server] = find_servers(laptop)
        server.kill()

    # The mock continues its plan after the crash, so the plan repeats the call.
    call = PROGRAMS["claude-code"].call_shell("echo once >> log")
    arguments = ("--permissions", "ask", "--detach")
    try:
        typed = re.search(r"run_\w+", laptop.type(*laptop.options, *arguments, model.plan(call, call, REPLY)))[0]
        scripted = laptop.exec(*arguments, model.plan(call)).stdout.strip()
        crash(typed, scripted)
        assert (show(typed)["status"], show(typed)["recovery"]["strategy"]) == ("queued", "requeue_all")
        assert f"`oah run steps {scripted}`" in show(scripted)["error"]["message"]
        laptop.oah("run", "input", typed, "yes")
        assert json.loads(laptop.oah("run", "wait", typed, "--json"))["status"] == "completed"
        assert (laptop.repository / "log").read_text() == "once\n"
    finally:
        laptop.oah("down")


@pytest.mark.parametrize("agent", ["claude-code-direct"])
def test_terminal_shows_a_plan_says_how_to_go_on_and_takes_a_slash_command(laptop, model):
    program = PROGRAMS["claude-code"]
    delegate = program.call_subagent(model.plan(program.call_shell("ls"), "Part done."))
    try:
        laptop.type(*laptop.options, "--permissions", "plan", model.plan("Planning."))
        [session] = json.loads(laptop.oah("session", "list", "--json"))["items"]
        plan = {"file_path": find_plan_file(model, session["id"]), "content": "Split the parser"}
        calls = Response(tool="Write", arguments=plan), Response(tool="ExitPlanMode")
        shown = laptop.type("-c", model.plan(*calls, REPLY), answers=["yes"])
        assert "The agent's plan:\r\n  Split the parser" in shown and "switch_mode" not in shown
        assert "to go on without one: oah exec -c --permissions edit 'PROMPT'" in shown
        shown = laptop.type("-c", "--permissions", "all", model.plan(delegate, "Started.", REPLY))
        assert "> [subagent] Bash ls" in shown and "to go on" not in shown
        laptop.type("-c", "/compact")
        laptop.options = []
        assert "/compact" in laptop.exec("-c", "/compact").stdout
    finally:
        laptop.oah("down")
