"""Run the commands of the Kubernetes guide in a shell."""

import re
import subprocess
import sys
from pathlib import Path

from tests.support.source import ROOT

TEXT = (ROOT / "docs/how-to/kubernetes.md").read_text()
EVALUATION_VALUES, VALUES, *_ = re.findall(r"```yaml\n(.*?)```", TEXT, re.DOTALL)


def commands(section):
    text = TEXT.split(f"## {section}\n")[1].partition("\n## ")[0].replace("\\\n", "")
    return re.findall(r"^\$ (.*)", text, re.MULTILINE)


class GuideShell:
    """Keeps variables between commands, and stands in for the two kubectl commands that need a real kubelet."""

    def __init__(self, installation, directory, replacements):
        self._installation, self._directory, self._replacements = installation, directory, replacements
        self.variables = dict(installation.plane.env)
        self.variables["PATH"] += f":{Path(sys.executable).parent}"
        directory.mkdir()
        (directory / "deploy").symlink_to(ROOT / "deploy")
        (directory / "oah-values.yaml").write_text(VALUES)

    def run(self, command):
        if assignment := re.fullmatch(r"(?:export )?(\w+)=\$\((.*)\)", command):
            self.variables[assignment[1]] = self.run(assignment[2]).strip()
            return ""
        if command == "kubectl -n oah port-forward svc/oah-api 8787 &":
            self.variables["OAH_API_URL"] = self._installation.pod("oah-api").url
            return ""
        if inside := re.fullmatch(r"kubectl -n oah exec deploy/(\S+) -- (.*)", command):
            done = self._installation.pod(inside[1]).exec(inside[2])
        else:
            for placeholder, value in self._replacements.items():
                command = command.replace(placeholder, value)
            done = subprocess.run(
                ["bash", "-c", command],
                cwd=self._directory,
                env=self.variables,
                input="",
                capture_output=True,
                text=True,
                timeout=300,
            )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout
