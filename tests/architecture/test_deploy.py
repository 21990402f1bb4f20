"""Check deployment files against the settings, console scripts and drain grace period."""

import re
import subprocess

import yaml
from pydantic import BaseModel

from docs.generators import release_version
from oah import __version__
from oah.settings import Settings, WorkerSettings
from tests.support.source import ROOT, files, name, pyproject

DEPLOY = ROOT / "deploy"
DRAIN = WorkerSettings().drain_grace_seconds

# Valid variables that are not settings, starting with the configuration file path.
OTHER_VARIABLES = {"OAH_CONFIG"}
# Variables for agents, hooks, the generic profile and tests.
OTHER_VARIABLES |= {"OAH_RUN_ID", "OAH_ATTEMPT", "OAH_RUN_KEY", "OAH_NATS_URL", "OAH_STATUS"}
OTHER_VARIABLES |= {"OAH_AGENTS_DIR", "OAH_TEST_AGENTS", "OAH_TEST_FULL", "OAH_PROGRAM"}
OTHER_VARIABLES |= {"OAH_SESSION_ID", "OAH_WORKER_ID", "OAH_SCRATCH", "OAH_AGENT_ARGS"}
OTHER_VARIABLES |= {"OAH_BACKGROUND_WAIT", "OAH_SHELL_KEEP_OPTIONS"}
OTHER_VARIABLES |= {"OAH_TEST_POSTGRES", "OAH_TEST_RECORD", "OAH_TEST_VERSIONS"}
OTHER_VARIABLES |= {"OAH_TEST_ADDRESS", "OAH_TEST_KUBECONFIG", "OAH_TEST_LAB", "OAH_TEST_REGISTRY", "OAH_TEST_VALUES"}
# Example secrets.
OTHER_VARIABLES |= {"OAH_SECRET_NAME", "OAH_SECRET_GITHUB_TOKEN", "OAH_SECRET_ANTHROPIC_API_KEY"}
OTHER_VARIABLES |= {"OAH_SECRET_ANTHROPIC", "OAH_SECRET_GEMINI", "OAH_SECRET_OPENAI"}
# A worker sets these for an agent that uses its proxy.
OTHER_VARIABLES |= {"OAH_PROXY_URL", "OAH_PROXY_HOST", "OAH_PROVIDER_ORIGIN", "OAH_CHECKOUT"}
# A session sets these for its provider.
OTHER_VARIABLES |= {"OAH_PROVIDER_HEADERS", "OAH_PROVIDER_MODEL", "OAH_PROVIDER_QUERY"}
OTHER_VARIABLES |= {"OAH_TEST_FORGE_TOKEN", "OAH_TEST_FORGE_URL"}


def _known(section: type[BaseModel], prefix: str = "OAH_") -> set[str]:
    found = set()
    for field, info in section.model_fields.items():
        kind = info.annotation
        if isinstance(kind, type) and issubclass(kind, BaseModel):
            found |= _known(kind, f"{prefix}{field.upper()}__")
        else:
            found.add(prefix + field.upper())
    return found


def test_documented_and_deployed_variables_exist() -> None:
    known = _known(Settings) | OTHER_VARIABLES
    # The changelog's upgrade steps name the settings that this release has removed.
    released = (ROOT / "tests/compatibility/interface/settings.txt").read_text().split()
    pages = [*files(under=DEPLOY), *files(".md"), ROOT / "Makefile", ROOT / "Procfile", ROOT / ".ci" / "run"]
    wrong = {
        f"{name(path)}: {variable}"
        for path in pages
        for variable in re.findall(r"\bOAH_[A-Z_]+[A-Z]\b", path.read_text())
        if variable not in known and not (path.name == "CHANGELOG.md" and variable in released)
    }
    assert not wrong


def test_every_process_that_is_started_is_a_console_script() -> None:
    scripts = set(pyproject()["project"]["scripts"])
    started = set(re.findall(r"^\w+: (\S+)", (ROOT / "Procfile").read_text(), flags=re.M))
    for path in files(under=DEPLOY):
        started |= set(re.findall(r"(?:/opt/oah/bin/|args: \[|command: \[|CMD \[\")(oah[\w-]*)", path.read_text()))
    assert started == {"oah", "oah-api", "oah-worker", "oah-controller", "oah-gateway", "oah-relay"} <= scripts


def test_systemd_units_use_mixed_kill_mode_and_allow_drain() -> None:
    units = files(".service", under=DEPLOY / "systemd")
    assert len(units) == 7
    for unit in units:
        text = unit.read_text()
        assert "\nKillMode=mixed\n" in text, name(unit)
        if "oah-worker" in unit.name:
            assert int(re.findall(r"^TimeoutStopSec=(\d+)$", text, flags=re.M)[0]) > DRAIN + 10


def test_settings_for_environment_files_have_no_trailing_comments() -> None:
    for path in (ROOT / "docs/how-to/deploy.md", *files(".service", under=DEPLOY / "systemd")):
        assert not re.findall(r"^\w+=.* #.*", path.read_text(), flags=re.M), name(path)


def test_compose_builds_each_image_once_and_passes_optional_settings() -> None:
    services = yaml.safe_load((DEPLOY / "docker" / "compose.yml").read_text())["services"].values()
    own = [service for service in services if service["image"].startswith("oah")]
    assert sorted(each["image"] for each in own if "build" in each) == sorted({each["image"] for each in own})
    assert all({"OAH_SECRETS_KEY", "OAH_WORKER__REPOSITORIES"} <= each["environment"].keys() for each in own)


def test_workers_units_hide_their_environment_files() -> None:
    for unit in (DEPLOY / "systemd").glob("oah-worker*.service"):
        read = re.findall(r"^EnvironmentFile=(.*)$", unit.read_text(), flags=re.M)
        [hidden] = re.findall(r"^InaccessiblePaths=(.*)$", unit.read_text(), flags=re.M)
        assert read and set(read) <= set(hidden.split()), name(unit)


def test_compose_needs_the_passwords_that_the_guide_generates(tmp_path) -> None:
    (tmp_path / "deploy/docker").mkdir(parents=True)
    [line] = re.findall(r"^\$ (.*deploy/docker/\.env.*)$", (ROOT / "docs/how-to/deploy.md").read_text(), flags=re.M)
    subprocess.run(["sh", "-ec", line], cwd=tmp_path, check=True)
    generated = re.findall(r"^(\w+)=\w{32}$", (tmp_path / "deploy/docker/.env").read_text(), flags=re.M)
    env = yaml.safe_load((DEPLOY / "docker" / "compose.yml").read_text())["services"]["worker"]["environment"]
    assert [re.findall(r":\$\{(\w+):\?.*\}@", env[f"OAH_{each}_URL"])[0] for each in ("DATABASE", "REDIS")] == generated


def test_containers_leave_time_to_drain() -> None:
    worker = (DEPLOY / "kubernetes" / "base" / "worker.yaml").read_text()
    assert int(re.findall(r"terminationGracePeriodSeconds: (\d+)\n", worker)[0]) > DRAIN + 10
    compose = (DEPLOY / "docker" / "compose.yml").read_text()
    assert int(re.findall(r"stop_grace_period: (\d+)s", compose)[0]) > DRAIN + 10


def test_versions_agree() -> None:
    assert not [path for path, _ in release_version.outdated()], "run `make reference`"
    assert re.findall(r"^## \[(.*?)\]", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[0] == __version__
