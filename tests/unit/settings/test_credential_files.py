"""The sandbox hides each file from which OAH reads a credential."""

import json
import os
import re
from functools import reduce
from unittest import mock

import pytest
from click.testing import CliRunner

from oah.bootstrap.isolation.sandbox import list_hidden_paths
from oah.cli.main import oah
from oah.settings import Settings
from oah.settings.credential_files import list_credential_files
from oah.settings.sources import env_name, setting_paths

PUBLIC_FILES = {("kubernetes", "ca_file")}


def describe_type(path):
    section = reduce(lambda model, name: model.model_fields[name].annotation, path[:-1], Settings)
    return str(section.model_fields[path[-1]].annotation)


SECRETS = [path for path in setting_paths(Settings) if "SecretStr" in describe_type(path)]
FILES = [path for path in setting_paths(Settings) if re.search("file$|config$|^tls_", path[-1])]


@pytest.fixture(autouse=True)
def file(tmp_path):
    others = {name: value for name, value in os.environ.items() if not re.match("OAH_|AWS_|PG|KUBE", name)}
    with mock.patch.dict(os.environ, others | {"HOME": str(tmp_path)}, clear=True):
        (tmp_path / "file").write_text("PRIVATE KEY")
        yield tmp_path / "file"


@pytest.mark.parametrize("path", SECRETS, ids=".".join)
def test_settings_file_with_a_credential_is_hidden(file, path):
    value = "redis://:hunter2@host" if path[-1].endswith("url") else "x" * 40
    file.write_text(f"{'.'.join(path)} = {json.dumps(value)}")
    os.environ["OAH_CONFIG"] = str(file)
    assert str(file) in list_hidden_paths(Settings())


@pytest.mark.parametrize(
    ("text", "is_hidden"),
    [
        ('redis_url = "redis://cache"\n[worker]\nslots = 2', False),
        ('worker.repositories = ["https://forge/team/"]\napi_url = "https://user:hunter2@oah"', True),
        ('[[hooks]]\nname = "fetch"\nwhen = "before_run"\ncommand = ["git", "fetch"]', False),
        ('[[hooks]]\nname = "chat"\nwhen = "on_failed"\nurl = "https://chat/hooks/hunter2"', True),
    ],
)
def test_settings_file_stays_visible_only_without_a_credential(file, text, is_hidden):
    file.write_text(text)
    os.environ["OAH_CONFIG"] = str(file)
    assert list_credential_files(Settings()) == [file] * is_hidden


@pytest.mark.parametrize("path", FILES, ids=".".join)
def test_file_that_a_setting_names_is_hidden(file, path):
    os.environ[env_name(path)] = str(file)
    assert list_credential_files(Settings()) == [file] * (path not in PUBLIC_FILES)


@pytest.mark.parametrize(
    "variables",
    [
        *({"OAH_DATABASE_URL": f"postgresql://db/oah?{name}=FILE"} for name in ("password_file", "passfile", "sslkey")),
        *({"OAH_REDIS_URL": f"rediss://cache?db=1&{name}=FILE"} for name in ("ssl_keyfile", "ssl_certfile")),
        *({"OAH_BUS__URL": f"tls://nats?{name}=FILE"} for name in ("creds", "key", "cert")),
        {"OAH_DATABASE_URL": "postgresql://db/oah", "PGPASSFILE": "FILE"},
        {"OAH_BLOBS_URL": "s3://bucket/oah", "AWS_SHARED_CREDENTIALS_FILE": "FILE"},
        {"OAH_CONTROLLER__ELECTION": "kubernetes", "KUBECONFIG": "/missing:FILE"},
    ],
)
def test_file_that_a_client_library_reads_is_hidden(file, variables):
    os.environ.update({name: value.replace("FILE", str(file)) for name, value in variables.items()})
    assert list_credential_files(Settings()) == [file]


def test_files_of_unused_services_and_plain_certificates_stay_visible(file):
    file.write_text("CERTIFICATE")
    os.environ.update(dict.fromkeys(("PGPASSFILE", "AWS_CONFIG_FILE", "OAH_GATEWAY__TLS_CERTIFICATE"), str(file)))
    assert list_credential_files(Settings()) == []


def test_environment_files_are_hidden(file):
    files = [file.with_name("a"), file.with_name("b")]
    for each in files:
        each.write_text("OAH_SECRET_TOKEN=hunter2\n")
    assert CliRunner().invoke(oah, [*(f"--env-file={each}" for each in files), "version"]).exit_code == 0
    assert sorted(list_credential_files(Settings())) == files


def test_kubernetes_volume_is_hidden_as_a_whole(file):
    (file.parent / "..data").symlink_to(".")
    assert list_credential_files(Settings(gateway={"tls_key": str(file)})) == [file.parent]
