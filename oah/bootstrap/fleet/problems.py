"""Declare the leader's duty that exports the list of problems."""

from functools import partial

from oah.bootstrap.features import list_maintenance
from oah.controller.config import ControllerConfig
from oah.resources.process import ProcessResources
from oah.runtime.duties import GAUGES, Duty
from oah.services.monitoring.problems import ProblemGauges, list_problems


def declare_problem_duties(resources: ProcessResources, rules: ControllerConfig) -> list[Duty]:
    """Declare the duty that measures the deployment's problems."""
    features = list_maintenance(resources.store)
    read = partial(list_problems, resources.store, resources.broker, None, lease=rules.lease, features=features)
    gauges = ProblemGauges(resources.telemetry, resources.clock, read)
    return [
        Duty("measure_problems", lambda _: gauges(), every=rules.measure_every, thread=GAUGES, on_loss=gauges.clear)
    ]
