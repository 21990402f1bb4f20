"""Each library whose private attributes OAH uses has an upper bound, and still has those attributes."""

import ast
import re
import tomllib
from pkgutil import resolve_name

import pytest

from tests.support.source import ROOT


def open_s3_session():
    import boto3

    keys = {"aws_access_key_id": "dummy", "aws_secret_access_key": "dummy", "region_name": "test"}
    return boto3.Session(**keys).client("s3", endpoint_url="http://127.0.0.1:1")


USES = {
    "botocore": {"_endpoint": open_s3_session, "_socket_options": lambda: open_s3_session()._endpoint.http_session},
    "nats-py": {"_server_info": lambda: resolve_name("nats.aio.client.Client")()},
    "redis": dict.fromkeys(("_connect", "_wrap_socket_with_ssl"), lambda: resolve_name("redis.SSLConnection")),
    "rq": {"_execute": lambda: resolve_name("rq.job.Job")},
    "SQLAlchemy": dict.fromkeys(
        ("_do_get", "_do_return_conn", "_create_connection"), lambda: resolve_name("sqlalchemy.pool.Pool")
    ),
}
PUBLIC_DESPITE_THEIR_NAMES = {"_asdict", "_exit", "_fields", "_make", "_mapping", "_replace"}


@pytest.mark.parametrize("library", USES)
def test_library_is_bound_to_a_minor_version_and_has_the_attributes(library):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [each for name, group in project["optional-dependencies"].items() if name != "dev" for each in group]
    [requirement] = [each for each in (*project["dependencies"], *extras) if re.match(rf"{library}[\[>]", each)]
    assert re.search(r",<\d+\.\d+$", requirement)
    assert [name for name, find_owner in USES[library].items() if not hasattr(find_owner(), name)] == []


def test_adapters_read_no_other_private_attribute():
    """An attribute that no adapter defines or assigns belongs to a library."""
    defined, read = set(), set()
    folders = ("adapters", "bus/brokers", "bus/sql", "features/*/sql")
    for path in (path for each in folders for path in ROOT.glob(f"oah/{each}/**/*.py")):
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                defined.add(node.name)
            elif isinstance(node, ast.Name | ast.Attribute) and isinstance(node.ctx, ast.Store):
                defined.add(node.id if isinstance(node, ast.Name) else node.attr)
            elif isinstance(node, ast.Attribute) and re.match(r"_[a-z]", node.attr):
                read.add(node.attr)
    known = {name for names in USES.values() for name in names}
    assert read - defined - known - PUBLIC_DESPITE_THEIR_NAMES == set()
