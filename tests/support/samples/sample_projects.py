"""One small project for each package manager. Each depends on `first`, and its test prints its source's `VALUE`."""

import json
import os
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

from tests.support.mocks.package_index import toolchains


@dataclass(frozen=True, kw_only=True)
class Project:
    """`INDEX` stands for the index's host. `lock` writes the lock files, and `setup` installs exactly those."""

    files: dict[str, str]
    source: str
    lock: str
    setup: str
    inputs: list[str]
    test: str
    env: dict[str, str]

    def list_files(self, index):
        """Return the files of the first commit."""
        lines = [f"setup = {json.dumps(self.setup)}", f"setup_inputs = {json.dumps(self.inputs)}"]
        lines += [f"check = {json.dumps(self.test)}", "[env]", *(f'{k} = "{v}"' for k, v in self.env.items())]
        files = self.files | {"oah-env.toml": "\n".join(lines), ".gitignore": _IGNORED}
        with tempfile.TemporaryDirectory() as name:
            top = Path(name)
            for path, text in files.items():
                (top / path).parent.mkdir(parents=True, exist_ok=True)
                (top / path).write_text(text.replace("INDEX/", f"{index}/"))
            self.run(f"git init -q; {self.lock}; git add -A", top, index)
            return {path: (top / path).read_bytes() for path in self.run("git ls-files", top, index).split()}

    def run(self, script, directory, index):
        """Run a script as a person with an empty home and an open network does."""
        with tempfile.TemporaryDirectory() as home:
            env = {name: value.replace("INDEX/", f"{index}/") for name, value in self.env.items()}
            env |= {"PATH": f"{toolchains()}:{os.defpath}", "HOME": home, "CI": "true"}
            done = subprocess.run(["sh", "-ec", script], cwd=directory, env=env, text=True, capture_output=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


_IGNORED = ".venv\n__pycache__\nnode_modules\ntarget\n"
_PYTHON = {
    "src/shop/__init__.py": "VALUE = 'value-1'\n",
    "tests/test_shop.py": "import first, shop\n\ndef test_value():\n    print(shop.VALUE)\n",
}
_PYPROJECT = '[project]\nname = "shop"\nversion = "1"\nrequires-python = ">=3.11"\ndependencies = ["first", "pytest"]\n'
_HATCH = _PYPROJECT + '[build-system]\nrequires = ["hatchling"]\nbuild-backend = "hatchling.build"\n'
_POETRY = """
[build-system]
requires = ["poetry-core"]
build-backend = "poetry.core.masonry.api"
[[tool.poetry.source]]
name = "index"
url = "http://INDEX/simple"
"""
_NODE_ENV = {"npm_config_update_notifier": "false", "npm_config_audit": "false"}
_NODE_SOURCE = "exports.VALUE = 'value-1'; require('first')\n"


def _package(name, test, **dependencies):
    return json.dumps({"name": name, "version": "1.0.0", "scripts": {"test": test}, "dependencies": dependencies})


PROJECTS = {
    "uv": Project(
        files=_PYTHON | {"pyproject.toml": _HATCH},
        source="src/shop/__init__.py",
        lock="uv lock",
        setup="uv sync --locked",
        inputs=["pyproject.toml", "uv.lock"],
        test="uv run pytest -qs",
        env={"UV_DEFAULT_INDEX": "http://INDEX/simple"},
    ),
    "poetry": Project(
        files=_PYTHON | {"pyproject.toml": _PYPROJECT + _POETRY},
        source="src/shop/__init__.py",
        lock="poetry lock",
        setup="poetry install",
        inputs=["pyproject.toml", "poetry.lock"],
        test="poetry run pytest -qs",
        env={},
    ),
    "pip": Project(
        files=_PYTHON | {"pyproject.toml": _HATCH},
        source="src/shop/__init__.py",
        lock="true",
        setup="python3 -m venv .venv\n. .venv/bin/activate\npip install -e .",
        inputs=["pyproject.toml"],
        test="pytest -qs",
        env={"PIP_INDEX_URL": "http://INDEX/simple", "PIP_CONFIG_FILE": os.devnull},
    ),
    "npm": Project(
        files={
            ".npmrc": "registry=http://INDEX/npm/\n",
            "package.json": _package("shop", "node -p \"require('./shop').VALUE\"", first="1.0.0"),
            "shop.js": _NODE_SOURCE,
        },
        source="shop.js",
        lock="npm install",
        setup="npm ci",
        inputs=["package.json", "package-lock.json"],
        test="npm test",
        env=_NODE_ENV,
    ),
    "pnpm": Project(
        files={
            ".npmrc": "registry=http://INDEX/npm/\n",
            "package.json": '{"private": true}',
            "pnpm-workspace.yaml": "packages: ['packages/*']\n",
            "packages/app/package.json": _package("app", "node -p \"require('shop').VALUE\"", shop="workspace:*"),
            "packages/shop/package.json": _package("shop", "node index.js", first="1.0.0"),
            "packages/shop/index.js": _NODE_SOURCE,
        },
        source="packages/shop/index.js",
        lock="pnpm install",
        setup="pnpm install --frozen-lockfile",
        inputs=["**/package.json", "pnpm-*.yaml"],
        test="pnpm -r test",
        env=_NODE_ENV,
    ),
    "cargo": Project(
        files={
            ".cargo/config.toml": (
                '[source]\ncrates-io.replace-with = "index"\nindex.registry = "sparse+http://INDEX/cargo/"\n'
            ),
            "Cargo.toml": '[package]\nname = "shop"\nedition = "2021"\n[dependencies]\nfirst = "1"\n',
            "src/lib.rs": '#[test]\nfn value() { println!("value-1 {}", first::NAME) }\n',
        },
        source="src/lib.rs",
        lock="cargo generate-lockfile",
        setup="cargo test --locked --no-run",
        inputs=["Cargo.toml", "Cargo.lock"],
        test="cargo test --lib -- --nocapture",
        env={},
    ),
    "go": Project(
        files={
            "go.mod": "module example.test/shop\n\ngo 1.21\n",
            "shop_test.go": (
                'package shop\nimport ("testing"; "example.test/first")\n'
                'func TestValue(t *testing.T) { t.Log("value-1", first.NAME) }\n'
            ),
        },
        source="shop_test.go",
        lock="go mod tidy",
        setup="go mod download\ngo test -run=NONE ./...",
        inputs=["go.mod", "go.sum"],
        test="go test -v ./...",
        env={"GOPROXY": "http://INDEX/go", "GOSUMDB": "off"},
    ),
}
