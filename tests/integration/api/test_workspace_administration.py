"""Test what a workspace's administrator can manage: secrets, keys and session defaults."""

from dataclasses import replace

import pytest
from click.testing import CliRunner

from oah.adapters.system.cipher import KEY_FILE
from oah.cli.main import oah
from oah.client import Client
from oah.client.endpoint import resolve_endpoint
from oah.errors import AgentError, Conflict, Forbidden, InvalidRequest, NotFound, PayloadTooLarge, RequestError

NEW_KEY = "n" * 32


def read(api, name="TOKEN"):
    return api.context.secrets.get_secret(name, "default")


def command(api, *words, text=None, key="manager"):
    return CliRunner().invoke(oah, ["--url", api.url, *words], input=text, env={"OAH_API_KEY": api.secrets[key]})


def test_secret_is_encrypted_replaced_deleted_and_audited(apis):
    manager = apis.client("manager")
    first = manager.set_secret("TOKEN", "first value")
    second = manager.set_secret("TOKEN", "second value")
    apis.client("foreigner").set_secret("TOKEN", "foreign value")
    assert second["created_at"] == first["created_at"]
    assert manager.secrets() == [second]
    assert read(apis) == "second value"
    assert b"second" not in apis.store.secrets.find_secret("default", "TOKEN").ciphertext
    manager.delete_secret("TOKEN")
    assert read(apis) is None
    with pytest.raises(NotFound):
        manager.delete_secret("TOKEN")
    with pytest.raises(NotFound, match="the secret was not found"):
        manager.delete_secret("0123456789abcdef" * 2)
    assert [each["action"] for each in manager.audit(subject="TOKEN")] == ["secret.deleted", "secret.set", "secret.set"]


def test_invalid_secret_is_rejected_without_repeating_it(api):
    for name, value in (("A", ""), ("A", "hidden\0"), ("A", "hidden" * 20_000), ("A=hidden", "x"), ("A", ["hidden"])):
        with pytest.raises((InvalidRequest, PayloadTooLarge)) as refused:
            api.client().set_secret(name, value)
        assert "hidden" not in refused.value.message
    for words in (["TOKEN", "hidden"], ["TOKEN=hidden"]):
        result = command(api, "secret", "set", *words)
        assert result.exit_code == 2
        assert "hidden" not in result.output
    assert api.client().secrets() == []


def test_command_reads_the_value_from_standard_input(api):
    for text, value in (("\ufeffone token \r\n", "one token"), ("line 1\n line 2\n", "line 1\n line 2\n")):
        assert command(api, "secret", "set", "TOKEN", text=text).exit_code == 0
        assert read(api) == value
    assert "could not be masked" in command(api, "secret", "set", "PIN", text="1234").stderr


def test_encryption_key_is_rotated(apis, tmp_path):
    path = tmp_path / KEY_FILE
    assert path.stat().st_mode & 0o777 == 0o600
    apis.client().set_secret("TOKEN", "the value")
    path.write_text(f"{NEW_KEY}\n{path.read_text()}")
    assert apis.client().reencrypt_secrets() == {"count": 1}
    path.write_text(NEW_KEY)
    assert read(apis) == "the value"


def test_missing_or_wrong_key_destroys_nothing(api, tmp_path):
    path, admin = tmp_path / KEY_FILE, api.client()
    admin.set_secret("TOKEN", "the value")
    original = path.read_text()
    for key, code in (("", "secrets_key_missing"), ("short", "secrets_key_wrong"), (NEW_KEY, "secrets_key_wrong")):
        path.write_text(key)
        for action in (lambda: read(api), lambda: admin.set_secret("TOKEN", "another value"), admin.reencrypt_secrets):
            with pytest.raises((AgentError, Conflict)) as refused:
                action()
            assert refused.value.code == code
    path.write_text(original)
    assert read(api) == "the value"


def test_ciphertext_is_useless_in_another_workspace(api):
    foreign = api.client("foreigner").set_secret("TOKEN", "foreign value")["workspace_id"]
    store = api.store.secrets
    store.put_secret(replace(store.find_secret(foreign, "TOKEN"), workspace_id="default"), by="test")
    with pytest.raises(AgentError, match="damaged"):
        read(api)


def test_manager_administers_keys_and_rules_but_not_quotas(api):
    manager = api.client("manager")
    key = manager.create_key("developer")
    assert {each["workspace_id"] for each in manager.keys(workspace=None)} == {"default"}
    assert manager.revoke_key(key["id"][-10:])["revoked_at"]
    assert manager.update_workspace("default", answers=[], recovery_strategy="fail")["recovery_strategy"] == "fail"
    with pytest.raises(Forbidden):
        manager.create_key("root", scopes=["admin"])
    with pytest.raises(NotFound):
        manager.revoke_key(next(each for each in api.client().keys(workspace=None) if each["workspace_id"] is None))
    for quota in ("weight", "max_active_runs", "max_queued_runs", "runs_per_minute", "runs_burst"):
        with pytest.raises(Forbidden, match=quota):
            manager.update_workspace("default", **{quota: 100})


def test_defaults_warn_about_each_secret_that_is_not_stored(api):
    api.client("manager").set_secret("STORED", "the value")
    api.client("foreigner").set_secret("TYPO", "foreign value")
    result = command(api, "workspace", "defaults", "--secret", "STORED", "--secret", "KEY=TYPO", "--env", "A=1")
    [warning] = result.stderr.splitlines()
    assert (result.exit_code, warning.split(",")[0]) == (0, "warning: no secret named TYPO is stored")
    assert sorted(api.client("runner").create_session("shell")["env"]) == ["A", "KEY", "STORED"]


def test_defaults_fill_in_the_fields_that_a_session_omits(api):
    assert command(api, "workspace", "defaults", "--agent", "python", "--worktree", "/srv/app").exit_code == 0
    assert command(api, "workspace", "defaults", "--secret", "TOKEN").exit_code == 0
    developer = api.client("runner")
    plain = developer.create_session()
    assert (plain["agent"], plain["worktree"]["repo"], list(plain["env"])) == ("python", "/srv/app", ["TOKEN"])
    own = developer.create_session("shell", cwd="/srv/other", env={"A": "1"})
    assert (own["agent"], own["worktree"], sorted(own["env"])) == ("shell", None, ["A", "TOKEN"])
    assert command(api, "run", "batch", "-", text='"1"', key="runner").exit_code == 0
    for invalid in ({"agent": "nobody"}, {"cwd": "relative"}, {"agnet": "shell"}):
        with pytest.raises(RequestError):
            api.client("manager").update_workspace("default", defaults=invalid)
    assert command(api, "workspace", "defaults", "--reset").exit_code == 0
    with pytest.raises(InvalidRequest, match="no default agent"):
        developer.create_session()


def test_reserved_pool_refuses_other_workspaces(api):
    outsider = api.client("manager")
    outsider.create_session("shell", pool="gpu")
    outsider.create_schedule("nightly", "@daily", run={"input": "x"}, session={"agent": "shell", "pool": "gpu"})
    assert api.client().reserve_pool("gpu", ["foreign"]) == {
        "pool": "gpu",
        "workspaces": ["foreign"],
        "other_sessions": 1,
    }
    assert api.client("foreigner").create_session("shell", pool="gpu")["pool"] == "gpu"
    for action in (lambda: outsider.create_session("shell", pool="gpu"), lambda: outsider.trigger_schedule("nightly")):
        with pytest.raises(Forbidden, match="reserved"):
            action()
    assert command(api, "pool", "reserve", "gpu", "--clear", key="admin").exit_code == 0
    assert outsider.create_session("shell", pool="gpu")["pool"] == "gpu"


def test_login_serves_the_cli_and_the_sdk(api, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    path, runner = tmp_path / "oah/credentials.json", CliRunner()
    assert runner.invoke(oah, ["login", api.url], input="wrong").exit_code != 0
    assert not path.exists()
    assert runner.invoke(oah, ["login", f"{api.url}/"], input=f"{api.secrets['manager']}\n").exit_code == 0
    assert path.stat().st_mode & 0o777 == 0o600
    assert "manager" in runner.invoke(oah, ["key", "list"]).stdout
    with Client() as client:
        assert client.identity()["name"] == "manager"
    assert resolve_endpoint("https://other.invalid", None)[1] is None
    assert runner.invoke(oah, ["logout"]).exit_code == 0
    assert resolve_endpoint(api.url, None)[1] is None
    path.write_text("[]")
    with pytest.raises(InvalidRequest, match="damaged"):
        resolve_endpoint(None, None)


def test_default_model_applies_only_to_the_default_agent(api):
    manager = api.client("manager")
    with pytest.raises(InvalidRequest, match="needs a default agent"):
        manager.update_workspace("default", defaults={"model": "large"})
    manager.update_workspace("default", defaults={"agent": "python", "model": "large"})
    assert [manager.create_session(agent).get("model") for agent in (None, "shell")] == ["large", None]
