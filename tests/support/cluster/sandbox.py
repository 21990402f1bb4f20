"""Turn a container spec into a command with the spec's environment, user, capabilities and volumes.

The image is this checkout and the host's system directories, mounted read-only. Pods share the host's network, so
0.0.0.0 is replaced with a loopback address per pod.
"""

import base64
import errno
import os
import platform
import struct
import sys
from pathlib import Path

from tests.support.source import ROOT

SYSTEM = [Path(name) for name in ("/usr", "/etc", "/bin", "/lib", "/lib64") if Path(name).exists()]
PYTHON = [Path(each) for each in (sys.base_prefix, sys.prefix, *(p for p in sys.path if p.endswith("site-packages")))]


def _refuse_unshare():
    """Return a seccomp program that forbids new namespaces, as a container runtime's default profile does."""
    unshare = {"x86_64": 272, "aarch64": 97}[platform.machine()]
    load_syscall, jump_if_equal, result, fail, allow = 0x20, 0x15, 0x06, 0x50000, 0x7FFF0000
    program = [
        (load_syscall, 0, 0, 0),
        (jump_if_equal, 0, 1, unshare),
        (result, 0, 0, fail | errno.EPERM),
        (result, 0, 0, allow),
    ]
    return b"".join(struct.pack("=HBBI", *instruction) for instruction in program)


class PodSandbox:
    """`mounts` maps extra paths in the pod to host paths. `agent_bins` are on the PATH of `oah-agents` images."""

    def __init__(self, plane, pod, address, disks, *, mounts, agent_bins):
        self.name, self.spec, self.address = pod["metadata"]["name"], pod["spec"], address
        self.directory = disks / pod["metadata"]["uid"]
        self.directory.mkdir()
        (self.directory / "seccomp").write_bytes(_refuse_unshare())
        self._plane, self._disks, self._mounts, self._agent_bins = plane, disks, mounts, agent_bins
        self._namespace = pod["metadata"]["namespace"]
        self._api = f"/api/v1/namespaces/{self._namespace}"

    def command(self, container, args=None):
        """Return the `args` and `env` for subprocess."""
        security = self.spec["securityContext"] | container["securityContext"]
        assert security["capabilities"]["drop"] == ["ALL"]
        env, bins = self._environment(container), self._agent_bins if "oah-agents" in container["image"] else []
        env["PATH"] = ":".join(map(str, [Path(sys.executable).parent, *bins, "/usr/bin", "/bin"]))
        tini = self._plane.bin / "tini"
        visible = [*SYSTEM, *PYTHON, ROOT / "oah", tini, *(each.parent for each in bins)]
        if self.spec["automountServiceAccountToken"]:
            env["OAH_KUBERNETES__KUBECONFIG"] = str(kubeconfig := self._kubeconfig())
            visible += [kubeconfig, self._plane.directory / "tls.crt"]
        assert security["seccompProfile"] == {"type": "RuntimeDefault"}
        argv = ["/bin/sh", "-c", 'exec "$@" 9< "$0"', self.directory / "seccomp"]
        argv += [self._plane.bin / "bwrap", "--seccomp", "9", "--unshare-pid", "--unshare-uts", "--hostname", self.name]
        argv += ["--die-with-parent", "--cap-add", "ALL", "--proc", "/proc", "--dev", "/dev", "--chdir", "/"]
        argv += ["--perms", "1777", "--dir", "/tmp"]
        for mount in container.get("volumeMounts", ()):
            if volume := self._volume(mount["name"]):
                argv += ["--dir", mount["mountPath"], "--bind", volume, mount["mountPath"]]
        for target, source in ({each: each for each in visible} | self._mounts).items():
            argv += ["--dir", Path(target).parent, "--ro-bind", source, target]
        if security.get("readOnlyRootFilesystem"):
            argv += ["--remount-ro", "/"]
        added = "".join(f",+{name.lower()}" for name in security["capabilities"].get("add", ()))
        uid, gid = security["runAsUser"], security.get("runAsGroup", 0)
        argv += ["setpriv", "--nnp", "--inh-caps=-all", f"--bounding-set=-all{added}"]
        argv += [f"--reuid={uid}", f"--regid={gid}", f"--groups={security.get('fsGroup', gid)}", tini, "--"]
        own = {"0.0.0.0": self.address}
        return {
            "args": [own.get(word, word) for word in (*argv, *(args or container["args"]))],
            "env": {name: own.get(value, value) for name, value in env.items()},
        }

    def _environment(self, container):
        env = {"OAH_DATA_DIR": "/var/lib/oah", "PYTHONUNBUFFERED": "1", "LANG": "C.UTF-8", "HOME": "/nonexistent"}
        env["TINI_VERBOSITY"] = "0"  # the sandbox has a process 1 of its own
        for source in container.get("envFrom", ()):
            if "configMapRef" in source:
                env |= self._plane.get(f"{self._api}/configmaps/{source['configMapRef']['name']}")["data"]
            else:
                data = self._plane.get(f"{self._api}/secrets/{source['secretRef']['name']}")["data"]
                env |= {name: base64.b64decode(value).decode() for name, value in data.items()}
        fields = {"metadata.name": self.name, "status.podIP": self.address}
        for each in container.get("env", ()):
            reference = each.get("valueFrom")
            if reference and "resourceFieldRef" in reference:
                env[each["name"]] = "0"  # This node has no allocatable storage, as with rootless kubelets.
            else:
                env[each["name"]] = fields[reference["fieldRef"]["fieldPath"]] if reference else each.get("value", "")
        return env

    def _volume(self, name):
        (volume,) = (each for each in self.spec["volumes"] if each["name"] == name)
        if "projected" in volume:  # the service account token, which is passed as a kubeconfig
            return None
        claim = volume.get("persistentVolumeClaim")
        path = self._disks / claim["claimName"] if claim else self.directory / name
        path.mkdir(exist_ok=True)
        if not claim and not any(path.iterdir()):
            path.chmod(0o777)
        if group := self.spec["securityContext"].get("fsGroup"):
            os.chown(path, -1, group)
            path.chmod(path.stat().st_mode | 0o2070)
        return path

    def _kubeconfig(self):
        response = self._plane.http.post(
            f"{self._api}/serviceaccounts/{self.spec['serviceAccountName']}/token", json={}
        )
        path = self.directory / "kubeconfig"
        path.write_text(self._plane.kubeconfig(response.json()["status"]["token"], self._namespace))
        return path
