"""A real S3-compatible server, SeaweedFS, on loopback."""

import contextlib
import json
import os
import socket
import subprocess
import tempfile
from pathlib import Path

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from tests.support.servers.conda import conda_bin
from tests.support.waiting import eventually

BUCKET = "oah"
CREDENTIALS = {
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "testsecret",
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
}


def s3_client(endpoint):
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "testsecret"}
    config = Config(retries={"total_max_attempts": 1})
    return boto3.client("s3", endpoint_url=endpoint, region_name="us-east-1", config=config, **keys)


def object_names(endpoint, prefix=""):
    return [
        each["Key"] for each in s3_client(endpoint).list_objects_v2(Bucket=BUCKET, Prefix=prefix).get("Contents", ())
    ]


def rclone_environment(endpoint):
    """Return the variables that give rclone the remote `s3:` on this server."""
    remote = {"TYPE": "s3", "PROVIDER": "Other", "ENDPOINT": endpoint, "ENV_AUTH": "true"}
    return (
        CREDENTIALS | {"RCLONE_CONFIG": os.devnull} | {f"RCLONE_CONFIG_S3_{key}": text for key, text in remote.items()}
    )


def rclone(endpoint, *arguments):
    subprocess.run(["rclone", *arguments], env=rclone_environment(endpoint), check=True)


@contextlib.contextmanager
def reserved_ports(count):
    """Keep ports from being handed to other tests. Servers that set SO_REUSEADDR can still listen on them."""
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
        for each in sockets:
            each.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            each.bind(("127.0.0.1", 0))
        yield [each.getsockname()[1] for each in sockets]


@contextlib.contextmanager
def seaweedfs(*, bind="127.0.0.1", log=None):
    """Yield the endpoint of a server that has the empty bucket BUCKET."""
    names = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
    with tempfile.TemporaryDirectory(prefix="oah-s3-") as directory, reserved_ports(len(names)) as ports:
        identity = {
            "name": "test",
            "credentials": [{"accessKey": "test", "secretKey": "testsecret"}],
            "actions": ["Admin"],
        }
        Path(directory, "s3.json").write_text(json.dumps({"identities": [identity]}))
        options = (
            f"-dir={directory} -ip=127.0.0.1 -ip.bind={bind} -master.telemetry=false -master.peers=none -s3 "
            "-s3.port.iceberg=0 -s3.config=s3.json -master.volumeSizeLimitMB=64 -volume.max=100 "
            f"-volume.minFreeSpace=100MiB -filer.localSocket={directory}/f.sock -s3.localSocket={directory}/s.sock"
        ).split() + [f"-{name}={port}" for name, port in zip(names, ports, strict=True)]
        endpoint = f"http://127.0.0.1:{ports[0]}"
        with subprocess.Popen(
            [conda_bin("seaweedfs") / "weed", "server", *options], cwd=directory, env={"TMPDIR": directory}, stderr=log
        ) as server:
            try:
                client = s3_client(endpoint)
                eventually(lambda: _accepts_writes(client), within=40, every=0.5, description="SeaweedFS starts")
                yield endpoint
            finally:
                server.kill()
                for port in ports:
                    for leftover in Path("/tmp").glob(f"seaweedfs-*-grpc-{port}.sock"):
                        leftover.unlink()


def _accepts_writes(client):
    try:
        with contextlib.suppress(ClientError):  # it exists from an earlier try
            client.create_bucket(Bucket=BUCKET)
        client.put_object(Bucket=BUCKET, Key="probe", Body=b"probe")
        client.delete_object(Bucket=BUCKET, Key="probe")
    except (BotoCoreError, ClientError) as error:
        raise AssertionError(error) from error
    return True
