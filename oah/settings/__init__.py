"""Settings loaded from environment variables, then the file that `OAH_CONFIG` names, then defaults.

Common settings are top-level, such as `OAH_DATABASE_URL`. Each adapter, process and policy has a section, nested with
`__` as in `OAH_WORKER__SLOTS`. Durations are in seconds unless the name gives another unit.
"""

from oah.settings.fleet import KubernetesSettings, PoolScaleSettings, ScaleSettings
from oah.settings.policies import (
    ChildSettings,
    HookSettings,
    LimitSettings,
    MailSettings,
    RedisSettings,
    RetentionSettings,
    RetrySettings,
    WebhookSettings,
)
from oah.settings.processes import (
    ControllerSettings,
    GatewaySettings,
    JobsSettings,
    PressureSettings,
    WorkerSettings,
)
from oah.settings.root import MEMORY_URL, AuthMode, HomeMode, RecoveryStrategy, Settings
from oah.settings.section import Section

__all__ = [
    "AuthMode",
    "ChildSettings",
    "ControllerSettings",
    "GatewaySettings",
    "HomeMode",
    "HookSettings",
    "JobsSettings",
    "KubernetesSettings",
    "LimitSettings",
    "MEMORY_URL",
    "MailSettings",
    "PressureSettings",
    "PoolScaleSettings",
    "RecoveryStrategy",
    "RedisSettings",
    "RetentionSettings",
    "RetrySettings",
    "ScaleSettings",
    "Section",
    "Settings",
    "WebhookSettings",
    "WorkerSettings",
]
