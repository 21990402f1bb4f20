"""Find, freeze, thaw and kill all processes of an agent, including daemonised ones.

A tree consists of the root's descendants, all processes that share a Unix session with a member, and all processes with
the agent's tag. The tag is stored in the OAH_AGENT_TAG environment variable and in RLIMIT_LOCKS. Linux has not enforced
that limit since 2.4, and it survives fork, exec, `env -i`, setsid and setuid. Members are identified by PID and start
time, which guards against PID reuse.

One scan of /proc serves all trees in a round. A tree is empty after two consecutive scans find neither a live member
nor a new zombie. A process that changes its PID faster than /proc can be listed may still evade detection.
"""

import os
import resource

from oah.adapters.agents.host.lean import signal

RLIMIT_LOCKS = 10
TAG_NAME = "OAH_AGENT_TAG"
TAG_BLOCK = 1 << 20
"""Number of tags per block. Each worker process picks a random block and numbers its agents within it."""
EMPTY_SCANS = 2
_NEW_PROCESS_PASSES = 4
_ENVIRON_READ = 262144


class Process:
    """Snapshot of a process's /proc/PID/stat entry."""

    __slots__ = ("group", "ignored_signals", "pid", "ppid", "sid", "start", "state", "threads")

    def __init__(self, pid: int, fields: list[bytes]) -> None:
        """Parse the entry's fields that follow the program's name."""
        self.pid = pid
        self.state = chr(fields[0][0])
        self.ppid = int(fields[1])
        self.group = int(fields[2])
        self.sid = int(fields[3])
        self.threads = int(fields[17])
        self.start = int(fields[19])
        self.ignored_signals = int(fields[30])

    @property
    def alive(self) -> bool:
        """Whether the process is alive. A zombie main thread counts as alive while other threads remain."""
        return self.state not in "ZX" or self.threads > 1

    @property
    def stopped(self) -> bool:
        return self.state in "Tt"


class Tree:
    """The processes of one agent.

    `pid` and `start` identify the root, and `tag` marks the members (0 for none). With `block`, the tree has no root
    and matches the whole tag block starting at `tag`, that is, all agents of one worker process.
    """

    __slots__ = ("block", "empty_scans", "frozen", "known", "pid", "rounds", "sessions", "start", "tag")

    def __init__(self, pid: int, start: int, tag: int, *, block: bool = False) -> None:
        self.pid, self.start, self.tag, self.block = pid, start, tag, block
        self.known: dict[int, int] = {pid: start} if pid else {}
        self.sessions: set[int] = {pid} if pid else set()
        self.frozen: list[tuple[int, int]] = []
        self.empty_scans = self.rounds = 0

    @property
    def empty(self) -> bool:
        return self.empty_scans >= EMPTY_SCANS


def read_process(pid: int) -> Process | None:
    """Read /proc/PID/stat. Return None if the process does not exist."""
    try:
        with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
            line = file.read(1024)
    except OSError:
        return None
    fields = line[line.rfind(b")") + 2 :].split()
    return Process(pid, fields) if len(fields) > 30 else None


def start_time(pid: int) -> int:
    """Return the process's start time in clock ticks since boot, or 0 if it does not exist."""
    process = read_process(pid)
    return process.start if process else 0


def send_signal(pid: int, signum: int) -> bool:
    """Signal a process. Return False if it does not exist or permission is denied."""
    try:
        os.kill(pid, signum)
    except OSError:
        return False
    return True


class Scanner:
    """Scan /proc for tree members.

    An unrelated process never becomes a member, so it is read once and later scans only list it. The inode number of
    its directory changes if the PID is reused. Tags are cached too, because a process cannot raise its tag.
    """

    def __init__(self, own_session: int) -> None:
        self.own_session = own_session
        self._tags: dict[int, int] = {}
        self._inodes: dict[str, int] = {}
        self._table: dict[int, Process] = {}

    def _update_table(self) -> set[int]:
        """List /proc, read the processes that are new or have lost their parent, and return their PIDs."""
        with os.scandir("/proc") as entries:
            inodes = {entry.name: entry.inode() for entry in entries}
        changed = {int(name) for name, _ in inodes.items() ^ self._inodes.items() if name.isdigit()}
        self._inodes = inodes
        if changed:
            changed.update([pid for pid, process in self._table.items() if process.ppid in changed])
        self._read(changed)
        return changed

    def _read(self, pids: set[int]) -> None:
        for pid in pids:
            before, process = self._table.get(pid), read_process(pid)
            if process is None or before is None or process.start != before.start:
                self._tags.pop(pid, None)
            if process is not None:
                self._table[pid] = process
            else:
                self._table.pop(pid, None)
                self._inodes.pop(str(pid), None)  # If it is still listed, the next scan tries again.

    def stop_new_members(self, tree: Tree) -> None:
        """Stop tagged processes that appeared after the last scan began. This is much faster than a full scan."""
        tags = range(tree.tag, tree.tag + (TAG_BLOCK if tree.block else 1))
        seen = set(self._inodes)
        for _ in range(_NEW_PROCESS_PASSES if tree.tag else 0):
            listed = set(os.listdir("/proc"))
            for pid in map(int, filter(str.isdigit, listed - seen)):
                if _read_rlimit_tag(pid) in tags:
                    send_signal(pid, signal.SIGSTOP)
            seen = listed

    def tag(self, process: Process) -> int:
        """Return the process's tag, or 0 if it has none."""
        tag = self._tags.get(process.pid)
        if tag is None:
            tag = _read_rlimit_tag(process.pid) or _read_environ_tag(process.pid)
            self._tags[process.pid] = tag
        return tag

    def members(self, trees: list[Tree], *, orphans_of: int = 0, stop: bool = False) -> dict[int, list[Process]]:
        """Update and return each tree's members, including zombies, keyed by index in `trees`.

        With `stop`, each member receives SIGSTOP as it is found. Children of the process `orphans_of` that match no
        tree are assigned to the first tree.
        """
        fresh = self._update_table()
        candidates = self._find_direct_members(self._table, trees, orphans_of=orphans_of, stop=False)
        self._add_related_members(self._table, candidates, stop=False)
        self._read(candidates.keys() - fresh)
        table = {pid: self._table[pid] for pid in sorted(candidates) if pid in self._table}
        owner = self._find_direct_members(table, trees, orphans_of=orphans_of, stop=stop)
        self._add_related_members(table, owner, stop=stop)
        found: dict[int, list[Process]] = {index: [] for index in range(len(trees))}
        for pid, index in owner.items():
            found[index].append(table[pid])
        for index, tree in enumerate(trees):
            tree.known = {process.pid: process.start for process in found[index]}
            tree.sessions = {process.sid for process in found[index]} - {self.own_session, 0}
        return found

    def _find_direct_members(
        self, table: dict[int, Process], trees: list[Tree], *, orphans_of: int, stop: bool
    ) -> dict[int, int]:
        by_tag = {tree.tag: index for index, tree in enumerate(trees) if tree.tag and not tree.block}
        by_block = {tree.tag // TAG_BLOCK: index for index, tree in enumerate(trees) if tree.block}
        by_session = {sid: index for index, tree in enumerate(trees) for sid in tree.sessions}
        by_known = {(pid, start): index for index, tree in enumerate(trees) for pid, start in tree.known.items()}
        own = os.getpid()
        owner: dict[int, int] = {}
        for pid, process in table.items():
            index = by_known.get((pid, process.start))
            if index is None:
                index = by_session.get(process.sid)
            if index is None and pid != own and process.ppid != 2:
                tag = self.tag(process)
                index = by_tag.get(tag, by_block.get(tag // TAG_BLOCK))
                if index is None and orphans_of and process.ppid == orphans_of:
                    index = 0
            if index is not None and pid != own:
                _add_member(owner, process, index, stop=stop)
        return owner

    def _add_related_members(self, table: dict[int, Process], owner: dict[int, int], *, stop: bool) -> None:
        """Transitively add the children and Unix session peers of known members."""
        if not owner:
            return
        children: dict[int, list[Process]] = {}
        session_peers: dict[int, list[Process]] = {}
        for process in table.values():
            children.setdefault(process.ppid, []).append(process)
            session_peers.setdefault(process.sid, []).append(process)
        own = os.getpid()
        work = list(owner)
        while work:
            pid = work.pop()
            member = table[pid]
            related = children.get(pid, [])
            if member.sid not in (self.own_session, 0):
                related = related + session_peers.get(member.sid, [])
            for process in related:
                if process.pid not in owner and process.pid != own:
                    _add_member(owner, process, owner[pid], stop=stop)
                    work.append(process.pid)


def _add_member(owner: dict[int, int], process: Process, index: int, *, stop: bool) -> None:
    owner[process.pid] = index
    if stop and process.alive:
        send_signal(process.pid, signal.SIGSTOP)


def _read_rlimit_tag(pid: int) -> int:
    try:
        limit = resource.prlimit(pid, RLIMIT_LOCKS)[1]
    except PermissionError:
        limit = _limit_from_proc(pid)
    except OSError, ValueError:
        return 0
    return 0 if limit == resource.RLIM_INFINITY else limit


def _limit_from_proc(pid: int) -> int:
    try:
        with open(f"/proc/{pid}/limits", "rb") as file:
            for line in file:
                if line.startswith(b"Max file locks"):
                    hard = line.split()[4]
                    return int(hard) if hard.isdigit() else 0
    except OSError:
        pass
    return 0


def _read_environ_tag(pid: int) -> int:
    try:
        with open(f"/proc/{pid}/environ", "rb", buffering=0) as file:
            environ = file.read(_ENVIRON_READ)
    except OSError:
        return 0
    for entry in environ.split(b"\0"):
        name, _, value = entry.partition(b"=")
        if name == TAG_NAME.encode() and value.isdigit():
            return int(value)
    return 0


def freeze(trees: list[Tree], scanner: Scanner, *, rounds: int = 3) -> None:
    """Send SIGSTOP to every tree, skipping processes that are already stopped.

    Parents are stopped before children so that a shell does not see its child stop. Roots are stopped immediately, and
    later rounds catch processes forked in the meantime.
    """
    for tree in trees:
        process = read_process(tree.pid)
        running = process is not None and process.start == tree.start and not process.stopped
        if running and not tree.frozen and send_signal(tree.pid, signal.SIGSTOP):
            tree.frozen.append((tree.pid, tree.start))
    for _ in range(rounds):
        found = scanner.members(trees)
        fresh = [_freeze_one(tree, found[index]) for index, tree in enumerate(trees)]
        if not any(fresh):
            return


def _freeze_one(tree: Tree, members: list[Process]) -> int:
    done = set(tree.frozen)
    count = 0
    for process in sort_parents_first(members):
        fresh = process.alive and not process.stopped and (process.pid, process.start) not in done
        if fresh and send_signal(process.pid, signal.SIGSTOP):
            tree.frozen.append((process.pid, process.start))
            count += 1
    return count


def sort_parents_first(members: list[Process]) -> list[Process]:
    """Sort processes so that parents precede their children."""
    by_pid = {process.pid: process for process in members}

    def depth(process: Process) -> int:
        steps = 0
        while process.ppid in by_pid and steps <= len(by_pid):
            process = by_pid[process.ppid]
            steps += 1
        return steps

    return sorted(members, key=depth)


def thaw(trees: list[Tree]) -> None:
    """Send SIGCONT to the processes that `freeze` stopped, children first."""
    for tree in trees:
        order: dict[int, int] = dict(tree.frozen)
        members = [process for pid in order if (process := read_process(pid)) is not None]
        for process in reversed(sort_parents_first(members)):
            if process.start == order[process.pid]:
                send_signal(process.pid, signal.SIGCONT)
        tree.frozen = []


def kill_round(trees: list[Tree], scanner: Scanner, *, orphans_of: int = 0) -> int:
    """Stop the members of all trees during one scan, then kill them. Return how many were alive.

    Call this repeatedly, reaping in between, until every tree is `empty`.
    """
    for tree in trees:
        if tree.pid and start_time(tree.pid) == tree.start:
            send_signal(tree.pid, signal.SIGSTOP)
    known = [tree.known for tree in trees]
    found = scanner.members(trees, orphans_of=orphans_of, stop=True)
    alive = 0
    for index, tree in enumerate(trees):
        living = [process for process in found[index] if process.alive]
        for process in living:
            send_signal(process.pid, signal.SIGKILL)
        # A member that died before it was first seen may have forked a successor that this scan missed.
        missed = any(not process.alive and process.pid not in known[index] for process in found[index])
        if missed or (living and tree.rounds):
            scanner.stop_new_members(tree)
        tree.rounds += 1
        tree.empty_scans = 0 if living or missed else tree.empty_scans + 1
        alive += len(living)
    return alive
