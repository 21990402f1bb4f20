"""The disposable process. It reads one job from standard input, and prints its findings."""

import json
import os
import resource
import sys

from oah.core.parsing.structured_output import evaluate


def main(cpu_seconds: int, memory_bytes: int) -> None:
    """Evaluate the job. Past a limit, the process ends with SIGXCPU, SIGABRT or SIGSEGV."""
    _lower_limit(resource.RLIMIT_CORE, 0)
    _lower_limit(resource.RLIMIT_CPU, cpu_seconds)
    _lower_limit(resource.RLIMIT_AS, memory_bytes)
    try:
        schema, text = json.loads(sys.stdin.buffer.read())
        json.dump(evaluate(schema, text), sys.stdout)
    except MemoryError, RecursionError:
        os.abort()


def _lower_limit(kind: int, value: int) -> None:
    hard = resource.getrlimit(kind)[1]
    resource.setrlimit(kind, (value if hard == resource.RLIM_INFINITY else min(value, hard), hard))
