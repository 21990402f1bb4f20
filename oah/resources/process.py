"""Open the adapters that every OAH process needs, and run its components."""

import logging
import os
import socket
import warnings
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path

from oah import __version__
from oah.adapters.agents.profiles import load_profiles
from oah.adapters.embedded.open import open_server
from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.adapters.redis.factory import open_broker as connect_broker
from oah.adapters.schemas.evaluator import SchemaEvaluator
from oah.adapters.sql.store import open_store
from oah.adapters.system.cipher import AesCipher
from oah.adapters.system.clock import SystemClock
from oah.adapters.system.ids import SystemIds
from oah.adapters.system.secrets import WorkerSecrets
from oah.controller.config import build_recovery_rules
from oah.core.dialogue.config.profile import Profile, collect_provider_rules
from oah.core.dialogue.profiles import PROFILES_DIR
from oah.core.model.ids import EpochId
from oah.core.policy.access import admission
from oah.core.policy.recovery import lost_runs
from oah.errors import InvalidRequest, OahError
from oah.ports.blobs import Blobs
from oah.ports.broker.protocol import Broker, BrokerOptions
from oah.ports.store.store import Store
from oah.ports.store.types import SubmitLimits
from oah.ports.telemetry import NullTelemetry, Telemetry
from oah.resources.blobs import open_blobs
from oah.resources.hardening import forget_secrets, secure_data_dir
from oah.runtime.exec_records import ExecRecords
from oah.runtime.gc_tuning import freeze_gc
from oah.runtime.group import ComponentGroup
from oah.runtime.logging import configure
from oah.runtime.process import serve
from oah.services.access.secrets import WorkspaceSecrets
from oah.services.decision_log import DecisionLog
from oah.services.dispatch.epoch import EpochTracker
from oah.services.dispatch.host_affinity import HostAffinity
from oah.services.dispatch.placement import SessionPlacement
from oah.services.dispatch.promote import PromoteRuns
from oah.services.dispatch.reservation import PrefixReservation
from oah.services.recovery.recover import RecoverOwners
from oah.settings import Settings
from oah.settings.sources import find_ignored

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessResources:
    """The adapters and shared services of one process."""

    settings: Settings
    telemetry: PrometheusTelemetry
    clock: SystemClock
    ids: SystemIds
    store: Store
    blobs: Blobs
    broker: Broker
    renewal_broker: Broker
    epochs: EpochTracker
    reservation: PrefixReservation
    decisions: DecisionLog
    holder: str
    secrets: WorkspaceSecrets

    @property
    def placement(self) -> SessionPlacement:
        """The service that places sessions in the broker."""
        return SessionPlacement(self.store, self.broker)

    def check_redis(self) -> None:
        """Raise `Unavailable` if this deployment cannot dispatch through Redis."""
        self.reservation.check()
        self.broker.check()

    def epoch_or_none(self) -> EpochId | None:
        """Return the current epoch, or None if it is unavailable. The relay enqueues runs submitted meanwhile."""
        try:
            return self.epochs.current()
        except OahError:
            return None

    def build_recovery(self) -> RecoverOwners:
        """Build the recovery service from the deployment's policy and local profile overrides."""
        rules, profiles = build_recovery_rules(self.settings), self.recovery_overrides()
        has_default = self.settings.stale_run_recovery_strategy is None and not self.settings.in_process
        return RecoverOwners(
            self.store.owners,
            self.store.recovery,
            self.placement,
            self.epochs,
            self.telemetry,
            rules,
            self.decisions,
            profiles,
            is_attended=ExecRecords(self.settings.data_dir).is_attended if has_default else None,
            lease=timedelta(seconds=self.settings.lease_seconds),
        )

    def recovery_overrides(self) -> dict[str, lost_runs.Override]:
        """Load the recovery overrides of the local profiles."""
        return load_recovery_overrides(self.settings.data_dir / PROFILES_DIR)

    def slot_weights(self) -> Callable[[str], int]:
        """Return a lookup of slots per run for the local profiles."""
        return load_slot_weights(self.settings.data_dir / PROFILES_DIR)

    @property
    def host_affinity(self) -> HostAffinity:
        """The service that checks the hosts of sessions with local homes."""
        return HostAffinity(self.store.conversations, self.broker, timedelta(seconds=self.settings.home_wait_seconds))

    def promote(self) -> None:
        """Promote due runs and push wake tokens. A worker's listener calls this when no leader is ticking."""
        PromoteRuns(self.store.queues, self.placement, self.host_affinity)(self.epochs.current())

    def close(self) -> None:
        """Close the broker and database connections."""
        for adapter in (self.renewal_broker, self.broker, self.store):
            adapter.close()


def load_recovery_overrides(directory: Path) -> dict[str, lost_runs.Override]:
    """Load the recovery overrides of the profiles that define any."""
    profiles = load_profiles(directory)
    overrides = {p.name: lost_runs.Override(p.recovery_strategy, p.recovery_max_attempts) for p in profiles.values()}
    return {name: override for name, override in overrides.items() if override != lost_runs.NO_OVERRIDE}


def build_submit_limits(settings: Settings) -> SubmitLimits:
    """Return the deployment's limits on new work."""
    limits = settings.limits
    return SubmitLimits(limits.queued_per_session, limits.queued_per_workspace, limits.input_bytes)


def load_admission_rules(settings: Settings, telemetry: Telemetry | None = None) -> admission.AdmissionRules:
    """Return the input limits, with the options that this process's profiles support."""
    return replace(
        describe_profiles(load_profiles(settings.data_dir / PROFILES_DIR)),
        input_bytes=settings.limits.input_bytes,
        check_schema=SchemaEvaluator(telemetry or NullTelemetry()).check,
    )


def describe_profiles(profiles: Mapping[str, Profile]) -> admission.AdmissionRules:
    """Return the default input limits, with each profile's options, provider and default level."""
    levels = {name: each.options.default_permissions for name, each in profiles.items() if each.options.permissions.all}
    return admission.AdmissionRules(
        agent_options={name: profile.supported_options for name, profile in profiles.items()},
        providers=collect_provider_rules(profiles),
        default_permissions=levels,
        steered_agents=frozenset(name for name, profile in profiles.items() if profile.steer),
    )


def load_slot_weights(directory: Path) -> Callable[[str], int]:
    """Return a lookup of slots per run by profile."""
    catalogue = load_profiles(directory)
    weights = {name: profile.slot_weight for name, profile in catalogue.items() if profile.slot_weight != 1}
    return lambda profile: weights.get(profile, 1)


def open_database(settings: Settings) -> Store:
    """Open only the store, for `--direct` commands."""
    for warning in _list_database_warnings(settings):
        warnings.warn(warning, RuntimeWarning, stacklevel=1)
    secure_data_dir(settings)
    return open_store(settings.database)


def _list_database_warnings(settings: Settings) -> list[str]:
    """Warn before a new SQLite file is created where a Procfile platform provides a database."""
    file = settings.data_dir / "oah.db"
    if settings.database_url is not None or not os.environ.get("DATABASE_URL") or os.path.exists(file):
        return []
    return [
        f"using the new SQLite database {file}, although DATABASE_URL is set (hint: to use that, pass --platform-env)"
    ]


def open_broker(settings: Settings) -> Broker:
    """Open only the broker, for `--direct` commands."""
    return _create_brokers(settings, None)[0]


def open_resources(settings: Settings, *, process: str) -> ProcessResources:
    """Configure logging and open the adapters. Connections are lazy, and their users retry on failure."""
    return open_adapters(settings, prepare_process(settings, process=process), process=process)


def prepare_process(settings: Settings, *, process: str) -> dict[str, str]:
    """Configure logging, secure the data directory and take the agents' secrets out of the environment."""
    configure(process=process, level=settings.log_level, form=settings.log_format)
    env_secrets = forget_secrets()
    ignored = (*find_ignored(Settings).values(), *_list_database_warnings(settings))
    for warning in (*ignored, *settings.limits.list_warnings()):
        log.warning("%s", warning)
    secure_data_dir(settings)
    return env_secrets


def open_adapters(settings: Settings, env_secrets: dict[str, str], *, process: str) -> ProcessResources:
    """Open the adapters of one service, after `prepare_process`."""
    telemetry = PrometheusTelemetry(process=process, version=__version__)
    clock, ids = SystemClock(), SystemIds()
    store = open_store(
        settings.database,
        telemetry=telemetry,
        pool=settings.postgres.pool_size,
        dispatch_pool=settings.postgres.dispatch_pool_size,
        process=process,
    )
    broker, renewal_broker = _create_brokers(settings, telemetry)
    return ProcessResources(
        settings=settings,
        telemetry=telemetry,
        clock=clock,
        ids=ids,
        store=store,
        blobs=open_blobs(settings, store),
        broker=broker,
        renewal_broker=renewal_broker,
        epochs=EpochTracker(store.recovery, broker, ids, telemetry),
        reservation=PrefixReservation(store.recovery, broker, clock, ttl=settings.lease / 2),
        decisions=DecisionLog(clock),
        secrets=build_secrets(settings, store, env_secrets),
        holder=f"{socket.gethostname()}.{os.getpid()}.{ids.nonce()[:8]}",
    )


def build_cipher(settings: Settings) -> AesCipher:
    """Build the cipher for stored secrets."""
    keys = None if settings.secrets_key is None else settings.secrets_key.get_secret_value()
    return AesCipher(keys, settings.data_dir)


def build_secrets(settings: Settings, store: Store, env_secrets: dict[str, str]) -> WorkspaceSecrets:
    """Build the access to stored secrets and to those of this process."""
    local = WorkerSecrets(
        settings.secrets_dir, env_secrets, workspace_name=lambda id_: store.access.get_workspace(id_).name
    )
    return WorkspaceSecrets(store.secrets, build_cipher(settings), local)


def _create_brokers(settings: Settings, telemetry: PrometheusTelemetry | None) -> tuple[Broker, Broker]:
    """Create the main broker client and a separate one for lease renewal, which times out after half a period."""
    section = settings.redis
    server = open_server(settings.broker, data_dir=settings.data_dir, binary=section.server)
    options = BrokerOptions(
        connect_timeout=timedelta(seconds=section.connect_timeout_seconds),
        # Detect a lost reply within one renewal period and a lost wake-up within two, since work is waiting on them.
        answer_timeout=min(timedelta(seconds=section.answer_timeout_seconds), settings.period),
        submit_timeout=timedelta(seconds=section.submit_timeout_seconds),
        longest_block=min(BrokerOptions().longest_block, settings.period),
        key_prefix=section.key_prefix,
    )
    half = settings.period / 2
    renewal_options = BrokerOptions(
        connect_timeout=half, answer_timeout=half, submit_timeout=options.submit_timeout, key_prefix=section.key_prefix
    )
    return (
        connect_broker(settings.broker, options=options, telemetry=telemetry, server=server),
        connect_broker(settings.broker, options=renewal_options, telemetry=telemetry, server=server),
    )


def run_process(
    resources: ProcessResources,
    group: ComponentGroup,
    *,
    grace: timedelta,
    on_serving: Callable[[], None] = lambda: None,
) -> int:
    freeze_gc()
    try:
        return serve(group, grace=grace, on_serving=on_serving)
    finally:
        resources.close()


def require_redis_server(settings: Settings, program: str) -> None:
    if settings.in_process:
        raise InvalidRequest(
            f"{program} cannot use memory://: that broker lives inside one process",
            code="invalid_settings",
            hint="set OAH_REDIS_URL to redis://… or embedded://, or run oah-api alone",
        )
