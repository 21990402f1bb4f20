"""Test that `oah doctor` notices a database whose secrets key was not restored."""

import json

from click.testing import CliRunner

from oah.adapters.system.cipher import KEY_FILE
from oah.cli.main import oah


def test_doctor_reports_secrets_whose_key_is_missing(api, sqlite_url, tmp_path):
    env = {"OAH_API_KEY": api.secrets["admin"], "OAH_DATA_DIR": str(tmp_path), "OAH_DATABASE_URL": sqlite_url}

    def findings(*options):
        result = CliRunner().invoke(oah, ["--url", api.url, "doctor", "--json", *options], env=env)
        found = [each for each in json.loads(result.stdout)["findings"] if each["check"] == "secrets"]
        return [(each["level"], each["message"].partition("decrypt ")[2]) for each in found]

    api.client().create_workspace("shop")
    api.client().set_secret("TOKEN", "the value", workspace="shop")
    assert findings() == findings("--direct") == []
    for key in ("n" * 32, ""):
        (tmp_path / KEY_FILE).write_text(key)
        assert findings() == [("error", "1 stored secret(s): shop/TOKEN")]
        assert findings("--direct") == [("warning", "1 stored secret(s): shop/TOKEN")]
