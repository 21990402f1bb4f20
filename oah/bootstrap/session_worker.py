"""Assemble the worker that serves the sessions of `oah exec`, in the pools that its supervisor names."""

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any

from oah.adapters.agents.profiles import load_profiles
from oah.bootstrap.fleet.endpoint import PrivateEndpoint
from oah.bootstrap.sessions.agent_path import agent_path
from oah.bootstrap.worker import build_worker, find_unusable_profiles
from oah.core.dialogue.profiles import PROFILES_DIR
from oah.core.model.fleet.served_work import ServedWork
from oah.core.parsing.git_url import URL_SCHEMES
from oah.core.policy.providers.caller_keys import CallerKeys
from oah.resources.process import ProcessResources
from oah.runtime.component import Component
from oah.runtime.gc_tuning import collect_garbage
from oah.runtime.loop import Loop
from oah.settings import Settings
from oah.worker.served_pools import ServedPools

_SLOTS = 64
"""The number of slots to which the worker may grow.

Each command expects to start at once, so the configured number of slots is only the minimum.
"""


class SessionWorker:
    """The worker that serves the sessions of `oah exec`. `components` are in start order.

    The constructor raises InvalidRequest if this host cannot run a worker.
    """

    def __init__(
        self,
        resources: ProcessResources,
        name: str,
        *,
        find_caller_keys: Callable[[str], CallerKeys | None],
        on_drain: Callable[[], None],
        lends_path: bool,
    ) -> None:
        self._settings = _configure(resources.settings, name)
        self._catalogue = load_profiles(self._settings.data_dir / PROFILES_DIR)
        self._pools = ServedPools()
        resources = replace(resources, settings=self._settings)
        endpoint = PrivateEndpoint(resources, host=self._settings.worker.host, port=0, reasons=list)
        self._worker = build_worker(
            resources,
            endpoint=endpoint,
            on_drain=on_drain,
            find_caller_keys=find_caller_keys,
            served_pools=self._pools,
            lends_path=lends_path,
        )
        collector = Loop("gc", collect_garbage, interval=timedelta(minutes=1), clock=resources.clock)
        self.components: tuple[Component, ...] = (collector, endpoint.component, self._worker)

    def assign(self, work: ServedWork) -> None:
        """Serve these pools from now on, and release the sessions of all others."""
        profiles = [name for name in self._settings.worker.profiles or self._catalogue if name in self._catalogue]
        settings = _change_worker(self._settings, path=agent_path(self._settings, *work.paths))
        withdrawn = find_unusable_profiles(settings, self._catalogue, profiles) if work.pools else {}
        self._pools.replace(work, profiles, withdrawn)
        self._worker.follow_pools()


def _configure(settings: Settings, name: str) -> Settings:
    """Return the settings for the session worker called `name`.

    Its pool has the same name, so that it shares no runs with the session workers of other supervisors.
    """
    section = settings.worker
    urls = () if section.repository_urls else URL_SCHEMES
    slots = {"slots": max(section.slots, _SLOTS), "slots_min": section.slots_min or section.slots}
    repositories = (*section.repositories, *urls)
    return _change_worker(settings, name=name, pool=name, check_profiles="program", repositories=repositories, **slots)


def _change_worker(settings: Settings, **changes: Any) -> Settings:
    return settings.model_copy(update={"worker": settings.worker.model_copy(update=changes)})
