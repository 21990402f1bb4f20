"""Run a real LiteLLM gateway from its own environment, and read what it has charged."""

import json
import subprocess
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import httpx

from oah.cli.supervisor.stack import free_port
from tests.support import eventually
from tests.support.agents.real_agents import install

KEY = "sk-dummy-gateway-Zq81mVx07LbT"
_LEDGER = """
import json
from litellm.integrations.custom_logger import CustomLogger

class Ledger(CustomLogger):
    async def async_log_success_event(self, kwargs, response_obj, start_time, end_time):
        entry = kwargs["standard_logging_object"]
        with open("ledger.jsonl", "a") as file:
            file.write(json.dumps([entry["prompt_tokens"], entry["completion_tokens"], entry["response_cost"]]) + "\\n")

ledger = Ledger()
"""


@contextmanager
def litellm_gateway(directory, models):
    """Serve `litellm_params` by model name. `charges` returns each response's input tokens, output tokens and cost."""
    config = {
        "model_list": [{"model_name": name, "litellm_params": params} for name, params in models.items()],
        "litellm_settings": {"callbacks": "ledger.ledger", "drop_params": True},
        "general_settings": {"master_key": KEY},
    }
    (directory / "config.yaml").write_text(json.dumps(config))
    (directory / "ledger.py").write_text(_LEDGER)
    ledger = directory / "ledger.jsonl"
    ledger.touch()
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    command = [install("litellm") / "litellm", "--config", "config.yaml", "--host", "127.0.0.1", "--port", str(port)]
    env = {
        "HOME": str(directory),
        "LITELLM_LOCAL_MODEL_COST_MAP": "True",
        "LITELLM_LOCAL_ANTHROPIC_BETA_HEADERS": "True",
        "AWS_EC2_METADATA_DISABLED": "true",
    }

    def is_ready():
        if process.poll() is not None:
            raise RuntimeError((directory / "log").read_text())
        with suppress(httpx.TransportError):
            return httpx.get(f"{url}/health/liveliness", trust_env=False, verify=False).is_success

    with (
        (directory / "log").open("w") as log,
        subprocess.Popen(command, cwd=directory, env=env, stdout=log, stderr=log) as process,
    ):
        try:
            eventually(is_ready, within=300)
            yield SimpleNamespace(url=url, charges=lambda: list(map(json.loads, ledger.read_text().splitlines())))
        finally:
            process.kill()
