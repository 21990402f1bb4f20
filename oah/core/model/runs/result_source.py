"""The origin of a run's status and reply."""

from enum import StrEnum


class ResultSource(StrEnum):
    """Where a driver read the result. Only `screen` may differ from the text that the agent produced."""

    HOOK = "hook"
    TRANSCRIPT = "transcript"
    ACP = "acp"
    STDOUT = "stdout"
    SCREEN = "screen"
