"""A lost or malformed key for stored secrets is reported at startup."""

import pytest

from oah.adapters.system.cipher import KEY_FILE
from oah.cli.commands.start.up import prepare_data_dir
from oah.errors import Conflict
from oah.settings import Settings
from tests.support import eventually

pytestmark = pytest.mark.process


def test_malformed_key_is_refused(tmp_path):
    with pytest.raises(Conflict, match="in OAH_SECRETS_KEY has fewer than 32"):
        prepare_data_dir(Settings(data_dir=tmp_path, secrets_key="short"))
    (tmp_path / KEY_FILE).write_text("short")
    with pytest.raises(Conflict, match=f"{KEY_FILE} has fewer than 32"):
        prepare_data_dir(Settings(data_dir=tmp_path))


def test_lost_key_is_reported_and_replaced_only_when_no_secret_needs_it(start_fleet):
    fleet = start_fleet(workers=0)
    key_file, settings = fleet.data_dir / KEY_FILE, Settings(data_dir=fleet.data_dir)
    fleet.client.set_secret("TOKEN", "dummy value")
    key_file.unlink()
    prepare_data_dir(settings)
    fleet.kill("api")
    fleet.restart("api")
    fleet.wait_ready()
    eventually(lambda: "stored secret(s) is missing: default/TOKEN" in fleet.report(last=1000))
    assert not key_file.exists()

    fleet.client.delete_secret("TOKEN")
    prepare_data_dir(settings)
    assert fleet.client.set_secret("TOKEN", "dummy value")["readable"]
