"""The event bus guide works on a real RocketMQ broker."""

import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.harnesses.bus import running_broker
from tests.support.source import ROOT
from tests.support.waiting import eventually

OAH = Path(sys.executable).with_name("oah")
EXAMPLES = re.findall(r"```python\n(.*?)```", (ROOT / "docs/how-to/event-bus.md").read_text(), re.S)
BEFORE = """
import asyncio, logging
logging.basicConfig(filename="application.log", filemode="w")
loop = asyncio.new_event_loop()
asyncio.set_event_loop(loop)
"""
AFTER = """
assert asyncio.get_event_loop() is loop
logging.warning("the log is still open")
"""


@pytest.mark.timeout(1200)
def test_guide_completes_a_request_and_leaves_the_application_alone(start_fleet, tmp_path):
    def run(*command):
        return subprocess.check_output(command, cwd=tmp_path, env=env, text=True)

    with ExitStack() as stack:
        broker = stack.enter_context(running_broker("rocketmq", tmp_path))
        fleet = start_fleet(workers=1, lease_seconds=30)
        env = fleet.plan.environment() | {"OAH_BUS__URL": broker.url, "OAH_BUS__PORT": "0", "OAH_API_KEY": fleet.key}
        env["HOME"] = str(tmp_path / "home")
        order = EXAMPLES[0].replace("timeout=60", "timeout=400")
        (print_commands,) = (example for example in EXAMPLES if "setup_commands" in example)

        broker.set_up(run(OAH, "bus", "setup").splitlines())
        broker.set_up(run(sys.executable, "-c", order.partition("\nwith ")[0] + print_commands).splitlines())
        relay = stack.enter_context(subprocess.Popen([OAH, "bus", "relay"], cwd=tmp_path, env=env))
        stack.callback(relay.kill)

        assert run(sys.executable, "-c", BEFORE + order + AFTER).split()[2:] == ["completed", "hi"]
        eventually(lambda: fleet.client.bus_status()["undelivered"] == 0, within=60, every=0.2)
        relay.terminate()
        assert relay.wait(120) == 0
    assert "the log is still open" in (tmp_path / "application.log").read_text()
    assert not (tmp_path / "home").exists()
