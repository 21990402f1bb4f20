"""Import Apache's client without its logging setup.

That setup creates a directory in the user's home, and closes all of the application's log handlers. It has no switch,
so a module with a plain logger takes its place.
"""

import logging
import sys
from types import ModuleType

_log_config = ModuleType("rocketmq.v5.log.log_config")
vars(_log_config)["logger"] = logging.getLogger("rocketmq-python-client")
sys.modules.setdefault(_log_config.__name__, _log_config)

from rocketmq import ClientConfiguration, Credentials  # noqa: E402
from rocketmq import grpc_protocol as protocol  # noqa: E402
from rocketmq.v5.util import ClientId, Signature  # noqa: E402

__all__ = ["ClientConfiguration", "ClientId", "Credentials", "Signature", "protocol"]
