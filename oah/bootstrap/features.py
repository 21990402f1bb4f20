"""Connect the optional features to the processes. No other module of the base imports a feature.

The routes load lazily, because a controller needs none. A worker does not import this module.
"""

lazy from fastapi import APIRouter

from oah.controller.config import ControllerConfig
from oah.features.bus.maintenance import BusMaintenance
from oah.features.schedules.duties import declare_schedule_duties
from oah.features.schedules.maintenance import ScheduleMaintenance
from oah.features.watches.duties import declare_watch_duties
from oah.ports.features import FeatureMaintenance
from oah.ports.store.store import Store
from oah.resources.process import ProcessResources
from oah.runtime.component import Component
from oah.runtime.duties import Duty
lazy from oah.api.all_routes import BASE_ROUTERS
lazy from oah.features.bus import routes as bus
lazy from oah.features.bus.process import build_relay
lazy from oah.features.changes import routes as changes
lazy from oah.features.schedules import routes as schedules
lazy from oah.features.watches import routes as watches


def list_routers() -> list[APIRouter]:
    """List every router of the API."""
    return [
        *BASE_ROUTERS,
        watches.router,
        watches.webhook_router,
        changes.router,
        schedules.router,
        schedules.webhook_router,
        bus.router,
    ]


def declare_feature_duties(resources: ProcessResources, rules: ControllerConfig) -> list[Duty]:
    """Collect the features' periodic work for the leader."""
    return [
        *declare_schedule_duties(resources, rules),
        *declare_watch_duties(resources, rules),
    ]


def build_feature_components(resources: ProcessResources) -> list[Component]:
    """Build the features' loops that run in every controller."""
    return [*build_relay(resources)] if resources.settings.bus.in_controller else []


def list_maintenance(store: Store) -> list[FeatureMaintenance]:
    """List the features that take part in erasure, retention, restarts or the list of problems."""
    return [ScheduleMaintenance(store), BusMaintenance(store)]
