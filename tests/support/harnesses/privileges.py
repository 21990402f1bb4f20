"""Start processes with the privileges that deployments give them."""

import subprocess
import sys

AGENT_USER = {"OAH_WORKER__AGENT_UID": "10002", "OAH_WORKER__AGENT_GID": "10002"}
CHART = ("setpriv", "--no-new-privs", "--bounding-set=-all,+setuid,+setgid,+kill,+chown,+fowner,+dac_override")
# An unprivileged user that owns root's files, so that it can read this installation wherever it is.
ORDINARY_USER = ("unshare", "--map-user=1000", "--map-group=1000")
# The limit belongs to the test's own user namespace. It refuses further ones, as a container's seccomp profile does.
NO_NAMESPACES = (
    *("unshare", "--map-root-user", "sh", "-c", 'echo 1 > /proc/sys/user/max_user_namespaces && exec "$@"', "sh"),
    *ORDINARY_USER,
)
MECHANISMS = {
    "root namespaces": ((), {}),
    "user namespaces": (ORDINARY_USER, {}),
    "Landlock": (NO_NAMESPACES, {"TMPDIR": "/var/tmp"}),
}
"""The prefix and the variables with which a worker chooses each sandbox mechanism."""


def starter(prefix):
    def start(words, *, lifeline, env, cwd):
        return subprocess.Popen(
            [*prefix, sys.executable, "-m", "oah.cli.child", str(lifeline), *words],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=env,
            cwd=cwd,
            start_new_session=True,
            pass_fds=(lifeline,),
        )

    return start
