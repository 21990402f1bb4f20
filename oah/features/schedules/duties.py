"""Assemble the cron scheduler."""

from datetime import timedelta

from oah.controller.config import ControllerConfig
from oah.features.changes.services.submitter import ChangeSubmitter
from oah.features.schedules.rules import firing as schedules
from oah.features.schedules.services.change_firings import build_firings
from oah.features.schedules.services.clock_steps import NextTimeCorrector
from oah.features.schedules.services.cron_times import CronSimTimes
from oah.features.schedules.services.definitions import ScheduleService
from oah.features.schedules.services.scheduler import CronScheduler
from oah.features.schedules.sql.firings import FiringRepository
from oah.resources.process import ProcessResources, build_submit_limits, load_admission_rules
from oah.runtime.duties import Duty, DutyThread

_CORRECT_EVERY = timedelta(seconds=30)


def build_scheduler(resources: ProcessResources) -> CronScheduler:
    """Build the leader task that fires due schedules."""
    submitter = ChangeSubmitter(
        store=resources.store,
        broker=resources.broker,
        clock=resources.clock,
        ids=resources.ids,
        telemetry=resources.telemetry,
        epoch=resources.epoch_or_none,
        rules=load_admission_rules(resources.settings, resources.telemetry),
        limits=build_submit_limits(resources.settings),
    )
    service = ScheduleService(
        store=resources.store,
        broker=resources.broker,
        clock=resources.clock,
        ids=resources.ids,
        times=CronSimTimes(),
        changes=build_firings(submitter),
        epoch=resources.epoch_or_none,
        rules=submitter.rules,
        limits=submitter.limits,
    )
    rules = schedules.ScheduleRules(timedelta(seconds=resources.settings.schedules.catch_up_seconds))
    return CronScheduler(service, resources.telemetry, rules)


def declare_schedule_duties(resources: ProcessResources, rules: ControllerConfig) -> list[Duty]:
    """Declare the duties that fire due schedules and correct their next times."""
    fire = build_scheduler(resources)
    correct = NextTimeCorrector(resources.store.open(FiringRepository), fire.service.times, resources.telemetry)
    thread = DutyThread("schedules", is_essential=True)
    return [
        Duty(
            "fire_schedules",
            lambda progress: timedelta(0) if fire(progress) else None,
            every=rules.schedules_every,
            thread=thread,
        ),
        Duty("correct_schedules", lambda _: correct(), every=_CORRECT_EVERY, thread=thread),
    ]
