"""Follow the Kubernetes guide in real pods, then use shared and single-use pools with Claude Code and Codex."""

import os
import re
import statistics
import time
import uuid

import pytest
import yaml

from oah.adapters.mock_model import Response
from oah.worker.profile_checks import PENDING
from tests.support import eventually
from tests.support.cluster import guide
from tests.support.cluster.real_pods import KEY, ON_DEMAND, WAIT, Release, until
from tests.support.source import ROOT

pytestmark = pytest.mark.timeout(1500)

CLAUDE = "claude-code-direct"
CODEX = "codex-direct"
SAMPLES = 3
DEFAULT_SECCOMP = {"seccompProfile": {"type": "RuntimeDefault"}}
POOLS = {
    "shared": {
        "singleUse": False,
        "replicas": 1,
        "securityContext": DEFAULT_SECCOMP,
        "persistence": {"size": "600Mi"},
        "resources": {"limits": {"memory": "1536Mi"}},
    },
    "spare": {"scaling": {"maximum": 1}},
    "cold": {"scaling": ON_DEMAND | {"maximum": 1}, "env": {"OAH_WORKER__SLEEP_SECONDS": 2}},
    "unisolated": {"scaling": ON_DEMAND, "env": {"OAH_WORKER__ISOLATION": "off"}},
    "restricted": {"scaling": ON_DEMAND, "restricted": True},
}
GROWING_BUILDS = {
    # Over 100 MB a second, in processes that are each smaller than an agent
    "memory_limit": "for i in $(seq 60); do perl -e 'vec($x, 50e6, 8) = 1; sleep 300' & sleep 0.4; done; wait",
    "process_limit": "for i in $(seq 1500); do sleep 300 & sleep 0.01; done; wait",
    "disk_limit": "mkdir target; for i in $(seq 100); do head -c 10M /dev/zero > target/$i; sleep 0.1; done",
}
PROJECT = {
    ".gitignore": b"target\n",
    "src/main/java/Shop.java": b"class Shop {}\n",
    "pom.xml": b"""<project><modelVersion>4.0.0</modelVersion>
        <groupId>test</groupId><artifactId>shop</artifactId><version>1</version></project>""",
}
REPOSITORY_FILES = 10_000
INSTALL = b"""
import pathlib
for number in range(6000):
    path = pathlib.Path(f"node_modules/{number // 50}/{number}.js")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"{number:10000}")
"""
MAVEN = (
    "mvn -q org.apache.maven.plugins:maven-compiler-plugin:3.10.1:compile >/tmp/maven.log 2>&1 || tail /tmp/maven.log; "
    "ls target/classes ~/.m2"
)
PSQL = "psql -qAt postgresql://postgres:test@localhost:5432 -c"


@pytest.fixture(scope="module")
def guided(tmp_path_factory):
    with Release(tmp_path_factory.mktemp("clone")) as release:
        yield release, release.follow_guide()


@pytest.fixture(scope="module")
def oah(guided):
    release, _ = guided
    page = (ROOT / "docs/how-to/single-use-pools.md").read_text()
    example = release.adapt(re.search(r"```yaml\n(.*?)```", page, re.DOTALL)[1])
    release.pools = POOLS | yaml.safe_load(example)["pools"]
    release.set_pools(release.pools)
    release.teams = {name: release.add_team(name) for name in ("red", "blue")}
    return release


class Conversation:
    """A session whose model runs the commands that a test gives it."""

    def __init__(self, oah, agent=CLAUDE, team="red", permissions="all", **fields):
        self._model = oah.model
        self._agent = agent
        self.client = oah.teams[team]
        provider, path = ("ANTHROPIC", "") if agent == CLAUDE else ("OPENAI", "/v1")
        env = {f"{provider}_API_KEY": {"secret": f"{provider}_API_KEY"}, f"{provider}_BASE_URL": oah.model_url + path}
        self.id = self.client.create_session(agent, env=env, permissions=permissions, **fields)["id"]

    def start(self, command):
        if self._agent == CLAUDE:
            call = Response(tool="Bash", arguments={"command": command, "timeout": WAIT * 1000})
        else:
            call = Response(tool="exec_command", arguments={"cmd": command, "yield_time_ms": 30_000})
        self._prompt = self._model.plan(call, "Done.")
        self.run = self.client.submit(self.id, self._prompt)["id"]

    def result(self):
        self.client.wait(self.run, timeout=WAIT)
        return self.client.result(self.run)

    def finish(self):
        """Return the command's output as the model received it."""
        result = self.result()
        assert result["status"] == "completed", result
        *_, body = (each.body for each in self._model.requests if each.tools and self._prompt in str(each.body))
        if self._agent == CODEX:
            outputs = [each["output"] for each in body["input"] if each.get("type") == "function_call_output"]
            return outputs[-1].partition("Output:\n")[2].strip()
        blocks = [block for each in body["messages"] for block in each["content"] if isinstance(block, dict)]
        return (
            [block["content"] for block in blocks if block["type"] == "tool_result"][-1].partition("\n\n<")[0].strip()
        )

    def execute(self, command):
        self.start(command)
        return self.finish()

    def time_first_request(self):
        """Complete a run, and return the seconds from its submit to the model's first request."""
        word = uuid.uuid4().hex
        started = time.monotonic()
        self.run = self.client.submit(self.id, word)["id"]
        eventually(lambda: self._model.requests_containing(word), within=WAIT, every=0.02)
        seconds = time.monotonic() - started
        assert self.result()["status"] == "completed"
        return round(seconds, 2)

    @property
    def pod(self):
        return until(lambda: self.client.attempts(self.run))[-1]["worker_id"].partition(".")[0]

    def close(self):
        self.client.close_session(self.id)


def test_guide_reaches_a_pull_request(guided):
    release, repository = guided
    assert len(guide.commands("Get a first pull request")) <= 8
    [pull_request] = repository.pull_requests()
    assert repository.changes(pull_request["head"]["ref"].removeprefix("oah/")) == {"hello.txt": "hi"}
    assert {each.key for each in release.model.requests if each.tools} == {KEY}
    release.shell("helm test oah -n oah")


def test_two_teams_build_with_maven_and_have_their_own_files_and_database(oah):
    url = f"{oah.forge_url}/bot/{oah.forge.create(PROJECT).name}.git"
    look = (
        "find /tmp /home /var/lib/oah $PWD ~ -name 'team-*' 2>/dev/null | sort -u | xargs -rn1 basename; "
        f"{PSQL} 'select relname from pg_stat_user_tables'; echo end"
    )
    sessions = {}
    for team in oah.teams:
        oah.shell(f"oah repo add shop {url} --secret GIT_TOKEN --pool java --workspace {team}")
    for team in oah.teams:  # Codex would return after 30 seconds, even if the build has not finished.
        sessions[team] = Conversation(oah, CLAUDE, team, repository="shop")
        sessions[team].start(
            f"{MAVEN}; touch {{/tmp,~/.m2,.}}/team-{team}; {PSQL} 'create table {team} as select 1'; "
            f"until {PSQL} 'select from both_built' 2>/dev/null; do sleep 1; done; echo seen:; {look}"
        )

    def query(team, statement):
        return oah.shell(f"kubectl -n oah exec {sessions[team].pod} -c postgres -- {PSQL} '{statement}'")

    until(lambda: all(query(team, f"select * from {team}") for team in sessions))
    for team in sessions:
        query(team, "create view both_built as select 1")
    for team, session in sessions.items():
        built, _, seen = session.finish().partition("seen:")
        assert {"Shop.class", "repository"} <= set(built.split())
        assert seen.split() == [f"team-{team}"] * 3 + [team, "end"]
        session.close()
    later = Conversation(oah, CODEX, repository="shop")
    assert later.execute(look) == "end"
    later.close()
    until(lambda: not {each.pod for each in (*sessions.values(), later)} & oah.pods("java").keys())


def test_time_to_the_first_model_request_is_reported(oah, capsys):
    """Each sample has an unused worker. `default` starts its next spare meanwhile, but `spare` cannot grow."""

    def is_ready(pool):
        workers = oah.workers(pool)
        assert workers and workers.keys() == oah.pods(pool).keys()
        return all(
            each["use"] in (None, "fresh") and PENDING not in each["withdrawn"].values() for each in workers.values()
        )

    def measure(pool):
        until(lambda: all(map(is_ready, ("shared", "spare", "default", "java"))) and not oah.pods("cold"))
        session = Conversation(oah, pool=pool)
        seconds = session.time_first_request()
        session.close()
        oah.shell(f"kubectl -n oah delete pod {session.pod} --ignore-not-found")
        return seconds

    rounds = [{pool: measure(pool) for pool in ("shared", "spare", "default", "cold")} for _ in range(SAMPLES)]
    medians = {pool: statistics.median(each[pool] for each in rounds) for pool in rounds[0]}
    with capsys.disabled():
        print(f"\nseconds to the first model request: {rounds}; medians: {medians}")
        print(f"spare / shared: {medians['spare'] / medians['shared']:.2f}; load average: {os.getloadavg()}")


def test_time_to_the_first_model_request_with_a_prepared_directory_is_reported(oah, capsys):
    """Both pools have one fresh pod and cannot grow. The first session fills the setup cache."""
    source = {f"src/{number // 100}/{number}.txt": b"%3000d" % number for number in range(REPOSITORY_FILES)}
    repository = oah.forge.create(source | {"install.py": INSTALL, ".gitignore": b"node_modules"})
    setup = "--setup 'python install.py' --setup-input install.py"
    oah.shell(
        f"oah repo add large {oah.forge_url}/bot/{repository.name}.git --secret GIT_TOKEN {setup} --workspace red"
    )

    def is_ready(pool):
        [(name, worker)] = oah.workers(pool).items() or [(None, None)]
        assert worker and worker["use"] == "fresh" and PENDING not in worker["withdrawn"].values()
        return pool == "unprepared" or oah.metric("oah_spare_builds_total", pod=name, outcome="built")

    def measure(pool):
        session = Conversation(oah, pool=pool, repository="large")
        seconds = session.time_first_request()
        used = oah.metric("oah_spare_claims_total", pod=session.pod, outcome="used")
        session.close()
        until(lambda: session.pod not in oah.pods(pool))
        until(lambda: all(map(is_ready, ("spare", "unprepared"))))
        return seconds, used

    oah.set_pools(oah.pools | {"unprepared": POOLS["spare"] | {"env": {"OAH_WORKER__SPARE_DIRECTORIES": "false"}}})
    measure("spare")
    rounds = [{pool: measure(pool) for pool in ("spare", "unprepared")} for _ in range(SAMPLES)]
    assert {(each["spare"][1], each["unprepared"][1]) for each in rounds} == {(1, 0)}
    medians = {pool: statistics.median(each[pool][0] for each in rounds) for pool in rounds[0]}
    with capsys.disabled():
        print(f"\nseconds to the first model request in a repository: {rounds}; medians: {medians}")
    oah.set_pools(oah.pools)


def test_codex_sandbox_and_host_lists_work_with_the_profile_and_a_run_without_it_says_why(oah):
    with_profile = Conversation(oah, CODEX, permissions="edit", allowed_hosts=[])
    assert with_profile.execute("echo 'int main() {}' | g++ -xc++ - && ls a.out") == "a.out"
    assert "seccomp" not in str(with_profile.result()["warnings"])
    with_profile.close()

    without = Conversation(oah, CODEX, permissions="edit", pool="shared")
    assert "bwrap" in without.execute("ls")
    assert "seccomp profile" in str(without.result()["warnings"])
    assert "oah-worker-shared-0: agents with their own sandbox" in oah.shell("oah doctor || true")
    without.close()


@pytest.mark.parametrize("pool", ["unisolated", "restricted"])
def test_agent_cannot_read_its_workers_credentials(oah, pool):
    session = Conversation(oah, pool=pool)
    assert session.execute("grep -ls OAH_DATABASE_URL /proc/[0-9]*/environ; echo none") == "none"
    session.close()


@pytest.mark.parametrize("code", GROWING_BUILDS)
def test_growing_build_fails_alone_on_a_shared_pool(oah, code):
    flag = f"/tmp/{uuid.uuid4().hex}"
    inside = "kubectl -n oah exec oah-worker-shared-0 --"
    bystander = Conversation(oah, team="blue", pool="shared")
    bystander.start(f"touch {flag}; while [ -e {flag} ]; do seq 9999 > f || echo failed; sleep 0.2; done; wc -l < f")
    until(lambda: oah.shell(f"{inside} ls {flag}"))
    build = Conversation(oah, CODEX if code == "memory_limit" else CLAUDE, pool="shared")
    build.start(GROWING_BUILDS[code])
    error = build.result()["error"]
    oah.shell(f"{inside} rm {flag}")
    assert error["code"] == code and "the session was stopped" in error["message"]
    assert bystander.finish() == "9999"
    assert bystander.result()["warnings"] == []
    assert len(bystander.client.attempts(bystander.run)) == 1
    assert bystander.execute("echo again") == "again"
    [container] = oah.pods("shared")[bystander.pod]["status"]["containerStatuses"]
    assert container["restartCount"] == 0
    bystander.close()
    build.close()


def test_sleeping_run_loses_its_pod_and_completes_in_a_new_one(oah):
    session = Conversation(oah, permissions="ask", pool="cold")
    command = "hostname > answered; cat answered"
    call = Response(tool="Bash", arguments={"command": command})
    session.run = session.client.submit(session.id, oah.model.plan(call, call, "Done."))["id"]
    first = session.pod
    until(lambda: first not in oah.pods("cold"))
    session.client.send_input(session.run, "yes")
    assert session.result()["status"] == "completed"
    assert session.execute("cat answered") == session.pod != first
    session.close()


def test_deleting_a_pod_and_the_controller_during_a_replacement_loses_nothing(oah):
    kept = Conversation(oah)
    ended = Conversation(oah, team="blue")
    busy = Conversation(oah, team="blue")
    kept.execute("echo saved > file; echo done")
    ended.execute("echo done")
    busy.execute("echo earlier > file; echo done")
    busy.start(f"touch started; [ $(hostname) != {busy.pod} ] || sleep 300")
    until(lambda: oah.shell(f"kubectl -n oah exec {busy.pod} -- find /var/lib/oah -name started"))
    used = {kept.pod, ended.pod, busy.pod}
    ended.close()
    oah.shell("kubectl -n oah delete pod -l app.kubernetes.io/component=controller --now --wait=false")
    oah.shell(f"kubectl -n oah delete pod {kept.pod} {busy.pod} --now --ignore-not-found")
    assert kept.execute("cat file") == "saved"
    assert busy.result()["status"] == "completed"
    assert len(busy.client.attempts(busy.run)) == 2
    assert busy.execute("cat file") == "earlier"
    used |= {kept.pod, busy.pod}
    kept.close()
    busy.close()
    until(lambda: not used & oah.pods("default").keys())
    until(lambda: {each["use"] for each in oah.workers("default").values()} == {"fresh"})


def test_parent_that_fills_its_pool_gets_a_pod_for_its_child(oah):
    client = oah.teams["red"]
    script = 'hostname; oah run submit "$(oah session create --agent shell)" hostname --wait 2>/dev/null'
    parent = client.create_session("shell", pool="cold")["id"]
    result = client.execute(f"PATH=$PATH:/opt/oah/bin; {script}", session=parent, timeout=WAIT)
    assert len(set(re.findall(r"oah-worker-cold-\S+", result["output"]))) == 2, result
    client.close_session(parent)
