"""Ask an agent's processes to exit, so that they can release their locks before the tree is killed.

The root process goes last. Its exit hangs up the terminal and kills the tree, which would interrupt the others'
cleanup. It is stopped meanwhile, because a shell would otherwise start its script's next command.
"""

from oah.adapters.agents.host import tree
from oah.adapters.agents.host.lean import signal


def find_descendants(agent: tree.Tree, scanner: tree.Scanner, *, init_group: int) -> list[tree.Process]:
    """Return the living members other than the root and the init of a PID namespace, parents first."""
    members = tree.sort_parents_first(scanner.members([agent])[0])
    return [each for each in members if each.alive and each.pid != agent.pid and each.group != init_group]


def request_exit(pid: int) -> None:
    """Send SIGTERM. A process that ignores it, as an interactive shell does, gets SIGHUP instead."""
    process = tree.read_process(pid)
    if process is not None:
        ignores_sigterm = process.ignored_signals & 1 << signal.SIGTERM - 1
        tree.send_signal(pid, signal.SIGHUP if ignores_sigterm else signal.SIGTERM)
