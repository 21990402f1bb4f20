"""Connect the optional features to the processes. No other module of the base imports a feature.

Each function imports only what it lists, so that a controller loads no routes and a worker loads no feature.
"""

from typing import TYPE_CHECKING

from oah.controller.config import ControllerConfig
from oah.ports.features import FeatureMaintenance
from oah.ports.store.store import Store
from oah.resources.process import ProcessResources
from oah.runtime.component import Component
from oah.runtime.duties import Duty

if TYPE_CHECKING:
    from fastapi import APIRouter


def list_routers() -> list[APIRouter]:
    """List every router of the API."""
    from oah.api.all_routes import BASE_ROUTERS
    from oah.features.bus import routes as bus
    from oah.features.changes import routes as changes
    from oah.features.schedules import routes as schedules
    from oah.features.watches import routes as watches

    return [
        *BASE_ROUTERS,
        watches.router,
        watches.webhook_router,
        changes.router,
        schedules.router,
        bus.router,
    ]


def declare_feature_duties(resources: ProcessResources, rules: ControllerConfig) -> list[Duty]:
    """Collect the features' periodic work for the leader."""
    from oah.features.schedules.duties import declare_schedule_duties
    from oah.features.watches.duties import declare_watch_duties

    return [
        *declare_schedule_duties(resources, rules),
        *declare_watch_duties(resources, rules),
    ]


def build_feature_components(resources: ProcessResources) -> list[Component]:
    """Build the features' loops that run in every controller."""
    components: list[Component] = []
    if resources.settings.bus.in_controller:
        from oah.features.bus.process import build_relay

        components += build_relay(resources)
    return components


def list_maintenance(store: Store) -> list[FeatureMaintenance]:
    """List the features that take part in erasure, retention, restarts or the list of problems."""
    from oah.features.bus.maintenance import BusMaintenance
    from oah.features.schedules.maintenance import ScheduleMaintenance

    return [
        ScheduleMaintenance(store),
        BusMaintenance(store),
    ]
