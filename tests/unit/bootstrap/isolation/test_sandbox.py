"""Sandbox rules, the working directory check, and hosts that cannot isolate."""

from contextlib import nullcontext
from dataclasses import replace

import pytest

from oah.bootstrap.isolation import sandbox
from oah.cli.doctor.execution import examine_isolation
from oah.cli.doctor.findings import Level
from oah.core.options import ANCESTORS
from oah.core.policy.isolation.sandbox import PathPolicy
from oah.errors import AgentError, InvalidRequest
from oah.settings import Settings


def test_rules_list_parents_first_and_omit_those_without_effect():
    policy = PathPolicy(hidden=("/d/s/key", "/d", "/d/blobs"), readable=("/bin", "/d/bin"), writable=("/d/s", "/d2"))
    assert list(policy.rules(["/", "/d", "/d/work/a"]).items()) == [
        ("/d", "hidden"),
        ("/d/bin", "read"),
        ("/d/s", "write"),
        ("/d/s/key", "hidden"),
        ("/d/work/a", "write"),
    ]


@pytest.fixture
def authorize(tmp_path):
    for name in ("homes/a/sibling", "homes/b/foreign", "work/foreign", "work/sibling"):
        (tmp_path / "d" / name).mkdir(parents=True)
    (tmp_path / "d/work/sibling/link").symlink_to("../foreign")
    built = sandbox.build_sandbox(Settings(data_dir=tmp_path / "d", worker={"shared_paths": [tmp_path / "d/cache"]}))
    return lambda cwd: built.authorize_cwd(f"{tmp_path}/{cwd}", "a", "own")


@pytest.mark.parametrize(
    "cwd",
    ["d", "d/work", "d/homes/a", "d/homes/b/foreign", "d/work/foreign", "d/work/own/../foreign", "d/work/sibling/link"],
)
def test_cwd_in_foreign_data_is_refused(authorize, cwd):
    with pytest.raises(AgentError) as raised:
        authorize(cwd)
    assert raised.value.code == "cwd_forbidden"


@pytest.mark.parametrize(
    ("cwd", "needed"),
    [("d/work/own", "d/work/own"), ("d/work/sibling/src", "d/work/sibling"), (".", "/"), ("d2", "/"), ("d/cache", "/")],
)
def test_permitted_cwd_exposes_at_most_one_session_directory(authorize, tmp_path, cwd, needed):
    assert authorize(cwd) == tmp_path / needed


@pytest.mark.parametrize(
    ("cwd", "ancestors", "is_allowed"),
    [
        ("d/work/sibling", {}, True),
        ("d/work/sibling", {"parent": None}, False),
        ("d/homes/a/sibling", {"parent": None}, False),
        ("d/work/parent/link", {"parent": None}, False),
        ("d/work/sibling", {"parent": "project"}, False),
        ("d/work/sibling", {"parent": "d"}, False),
        ("d/work/parent/src", {"parent": None}, True),
        ("d/homes/a/parent", {"parent": None}, True),
        ("d/work/own", {"parent": None}, True),
        ("project", {"parent": None}, True),
        ("d/work/sibling/src", {"parent": "d/work/sibling"}, True),
        ("d/homes/a/sibling", {"parent": "d/work/sibling"}, False),
        ("d/work/sibling", {"parent": "d/work/sibling", "sibling": None}, True),
        ("d/work/sibling", {"parent": None, "sibling": None}, False),
        ("d/work/sibling", {"parent": "d/work/parent/link", "top": None}, False),
    ],
)
def test_child_works_only_where_its_parent_can(tmp_path, cwd, ancestors, is_allowed):
    for name in ("homes/a/sibling", "homes/a/parent", "work/sibling", "work/parent"):
        (tmp_path / "d" / name).mkdir(parents=True)
    (tmp_path / "d/work/parent/link").symlink_to("../sibling")
    built = sandbox.build_sandbox(Settings(data_dir=tmp_path / "d"))
    options = {ANCESTORS: [{"id": name, "cwd": own and f"{tmp_path}/{own}"} for name, own in ancestors.items()]}
    with nullcontext() if is_allowed else pytest.raises(AgentError, match="hidden from the parent"):
        built.authorize_session(f"{tmp_path}/{cwd}", "a", "own", options)


def test_database_and_socket_outside_the_data_directory_are_hidden(tmp_path):
    settings = Settings(database_url=f"sqlite:///{tmp_path}/a.db", redis_url=f"unix://{tmp_path}/r.sock?db=1")
    assert {f"{tmp_path}/{name}" for name in ("a.db", "a.db-wal", "r.sock")} <= set(sandbox.list_hidden_paths(settings))


@pytest.mark.parametrize("mechanism", [None, "Landlock"])
def test_missing_isolation_warns_by_default_and_is_fatal_when_required(monkeypatch, caplog, mechanism):
    monkeypatch.setattr(sandbox, "find_mechanism", lambda *_: mechanism)
    default = Settings(data_dir="/project/.oah")
    required = Settings(data_dir="/project/.oah", worker={"isolation": "required"})

    sandbox.prepare_isolation(default)
    with pytest.raises(InvalidRequest, match="agents are not isolated"):
        sandbox.prepare_isolation(required)

    assert "agents are not isolated" in caplog.text
    assert (sandbox.build_sandbox(default).confinement(()) is None) == (mechanism is None)
    assert [next(examine_isolation(each)).level for each in (default, required)] == [Level.WARNING, Level.ERROR]


@pytest.mark.parametrize(
    ("mechanism", "data", "worker", "starts", "refused"),
    [
        ("user namespaces", "/tmp/d", {}, True, set()),
        (None, "/srv/d", {}, False, {"/project", "/elsewhere"}),
        (None, "/srv/d", {"agent_uid": 0}, False, {"/project", "/elsewhere"}),
        (None, "/srv/d", {"agent_uid": 10002}, True, {"/project", "/elsewhere"}),
        (None, "/srv/d", {"agent_uid": 10002, "single_use": True}, True, set()),
        (None, "/srv/d", {"isolation": "auto"}, True, set()),
        ("Landlock", "/srv/d", {}, True, set()),
        ("Landlock", "/tmp/d", {}, False, {"/project", "/elsewhere"}),
        ("Landlock", "/project/.oah", {}, True, {"/project"}),
        ("Landlock", "/project/.oah", {"isolation": "auto"}, True, set()),
    ],
)
def test_other_workspaces_are_not_served_where_the_data_is_exposed(
    monkeypatch, mechanism, data, worker, starts, refused
):
    monkeypatch.setattr(sandbox, "find_mechanism", lambda *_: mechanism)
    monkeypatch.setattr(sandbox.landlock, "abi_version", lambda: 3)
    monkeypatch.setattr("tempfile.tempdir", "/tmp")
    settings = Settings(data_dir=data, redis_url="redis://cache", worker=worker)
    with nullcontext() if starts else pytest.raises(InvalidRequest, match="agents are not isolated"):
        sandbox.require_sandbox(settings)
    built = sandbox.build_sandbox(settings)
    for cwd in ("/project", "/elsewhere"):
        needed = built.authorize_cwd(cwd, "other", "ses_1")
        built.admit("default", needed)
        with pytest.raises(AgentError, match="serves only") if cwd in refused else nullcontext():
            built.admit("other", needed)


@pytest.mark.parametrize(("abi", "is_refused"), [(8, True), (9, False)])
def test_other_workspaces_are_not_served_where_agents_reach_the_redis_socket(monkeypatch, abi, is_refused):
    monkeypatch.setattr(sandbox, "find_mechanism", lambda *_: "Landlock")
    monkeypatch.setattr(sandbox.landlock, "abi_version", lambda: abi)
    built = sandbox.build_sandbox(Settings(data_dir="/srv/d", redis_url="unix:///srv/redis/socket"))
    needed = built.authorize_cwd("/project", "other", "ses_1")
    built.admit("default", needed)
    with pytest.raises(AgentError, match="serves only") if is_refused else nullcontext():
        built.admit("other", needed)


def test_callers_repository_inside_a_hidden_path_is_accessible_while_it_is_granted(tmp_path):
    repository, granted = tmp_path / "private/shop", []
    settings = Settings(data_dir=tmp_path / "d", worker={"hidden_paths": [repository.parent]})
    built = replace(sandbox.build_sandbox(settings, lambda: granted), mechanism="user namespaces")
    assert str(repository) not in built.confinement([]).rules
    granted.append(repository)
    rules = built.confinement([]).rules
    assert (rules[str(repository.parent)], rules[str(repository)]) == ("hidden", "write")


@pytest.mark.parametrize(
    ("mechanism", "file", "cwd", "home", "rule", "serves_others"),
    [
        ("user namespaces", "etc/key", "project", None, "sealed", True),
        ("user namespaces", "project/key", "elsewhere", None, "sealed", True),
        ("user namespaces", "project/key", "project", None, "hidden", False),
        ("user namespaces", "project/key", "project/src", None, "hidden", False),
        ("user namespaces", "project/src/key", "project", None, "hidden", False),
        ("user namespaces", "home/key", "project", None, "sealed", True),
        ("user namespaces", "home/key", "project", "home", "hidden", True),
        ("user namespaces", "home/.aws/key", "project", "home", "sealed", True),
        ("user namespaces", "shared/key", "project", None, "hidden", False),
        ("user namespaces", "shared/own/key", "project", None, "sealed", True),
        ("user namespaces", "project/d/key", "project", None, None, True),
        ("Landlock", "project/key", "project", None, "sealed", True),
    ],
)
def test_credential_file_is_sealed_unless_the_agent_creates_files_beside_it(
    monkeypatch, tmp_path, mechanism, file, cwd, home, rule, serves_others
):
    monkeypatch.setattr(sandbox, "_choose_mechanism", lambda _: mechanism)
    monkeypatch.setattr(sandbox, "_find_general_gap", lambda _: None)
    file = tmp_path / file
    # An agent's own sandbox can leave an empty `.git` behind, which marks no checkout.
    for directory in (file.parent, tmp_path / "project/.git/objects", tmp_path / ".git"):
        directory.mkdir(parents=True)
    file.write_text("hunter2")
    worker = {"shared_paths": [tmp_path / "shared"]}
    settings = Settings(data_dir=tmp_path / "project/d", gateway={"tls_key": str(file)}, worker=worker)
    built = sandbox.build_sandbox(settings)
    needed = built.authorize_cwd(f"{tmp_path}/{cwd}", "other", "ses_1")
    assert built.confinement([needed], home=home and f"{tmp_path}/{home}").rules.get(str(file)) == rule
    built.admit("default", needed)
    with nullcontext() if serves_others else pytest.raises(AgentError, match="new version of that file"):
        built.admit("other", needed)
