"""Test that `oah doctor` reports a key that limits its checks."""

import json

from click.testing import CliRunner

from oah.cli.main import oah


def test_doctor_says_what_its_key_cannot_see(api, tmp_path):
    def findings(key):
        env = {"OAH_API_KEY": key, "OAH_DATA_DIR": str(tmp_path)}
        result = CliRunner().invoke(oah, ["--url", api.url, "doctor", "--json"], env=env)
        return [each for each in json.loads(result.stdout)["findings"] if each["level"] != "ok"]

    assert [each for each in findings(api.secrets["admin"]) if each["check"] == "key"] == []
    operator = api.client().create_key("operator", scopes=["read", "operate"])["secret"]
    [limited] = [each for each in findings(operator) if each["check"] == "key"]
    assert limited["level"] == "warning" and "only workspace default" in limited["message"]
    assert [each["check"] for each in findings("oahk_unknown") if each["level"] == "error"] == ["key"]
