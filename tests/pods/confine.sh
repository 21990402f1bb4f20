#!/usr/bin/env bash
# Run a command in new namespaces, and in new cgroups below the caller's own. All of them end with the command.
set -euo pipefail

if [ ! -d /sys/fs/cgroup/pids ]; then
  echo "The private node needs cgroup v1. On this host, name a disposable cluster; see tests/pods/README.md." >&2
  exit 1
fi

groups=()
while IFS=: read -r _ controller path; do
  controller=${controller#name=}
  groups+=("/sys/fs/cgroup/${controller:-unified}${path%/}/oah-pods-$$")
done </proc/self/cgroup

remove_groups() {
  for group in "${groups[@]}"; do
    for _ in $(seq 30); do
      [ -d "$group" ] || break
      find "$group" -depth -type d -exec rmdir {} + 2>/dev/null || sleep 1
    done
  done
}
trap remove_groups EXIT

for group in "${groups[@]}"; do
  mkdir "$group"
  case $group in
  */cpuset/*)
    cat "$group/../cpuset.cpus" >"$group/cpuset.cpus"
    cat "$group/../cpuset.mems" >"$group/cpuset.mems"
    ;;
  */cpu/*) echo 3072 >"$group/cpu.shares" ;;
  */memory/*) echo 8G >"$group/memory.limit_in_bytes" ;;
  */pids/*) echo 4000 >"$group/pids.max" ;; # node.sh recognizes its cgroup by this value.
  esac
done

(
  for group in "${groups[@]}"; do
    echo $BASHPID >"$group/cgroup.procs"
  done
  exec unshare --cgroup --mount --net --pid --uts --ipc --fork --kill-child --propagation private --mount-proc "$@"
)
