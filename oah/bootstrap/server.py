"""Assemble the server process of `oah up`: the API, a controller and the gateway.

The services share the interpreter and its libraries. Each keeps its own connections, port and metrics, so it behaves as
it does in a process of its own.
"""

from contextlib import ExitStack, closing
from datetime import timedelta

from oah.adapters.system.clock import SystemClock
from oah.bootstrap.api import build_api_service
from oah.bootstrap.controller import build_controller_service
from oah.files import descriptors
from oah.resources.process import ProcessResources, open_adapters, prepare_process
from oah.runtime.gc_tuning import freeze_gc
from oah.runtime.group import ComponentGroup
from oah.runtime.process import serve
from oah.settings import Settings
lazy from oah.bootstrap.gateway import build_gateway_service


def run_server(settings: Settings, *, gateway: bool) -> int:
    """Run the services and return the exit code. If one fails, all stop."""
    descriptors.raise_limit()
    env_secrets = prepare_process(settings, process="server")
    with ExitStack() as stack:

        def resources(service: str) -> ProcessResources:
            return stack.enter_context(closing(open_adapters(settings, env_secrets, process=service)))

        components = [
            *(build_gateway_service(resources("gateway")) if gateway else ()),
            *build_api_service(resources("api"), api_only=True),
            *build_controller_service(resources("controller"), jobs_on_demand=True),
        ]
        freeze_gc()
        return serve(ComponentGroup(components, clock=SystemClock()), grace=timedelta(seconds=5))
