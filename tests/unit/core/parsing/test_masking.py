"""Tests for masking credentials in URLs, messages and logs."""

import logging
import string

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from oah.core.parsing.masking import looks_like_token, mask_text, mask_url
from oah.runtime.logging import JsonFormatter, TextFormatter


@pytest.mark.parametrize(
    ("url", "masked"),
    [
        ("redis://:Xy7/w#1@127.0.0.1:20379", "redis://:***@127.0.0.1:20379"),
        ("postgres://u:p@ss/w@db/oah", "postgres://u:***@db/oah"),
        ("postgresql+asyncpg://oah:100%@db?sslmode=disable", "postgresql+asyncpg://oah:***@db?sslmode=disable"),
        ("redis://cache:6379?password=a&b&db=1", "redis://cache:6379?password=***&db=1"),
        ("host=db password=hunter2 user=oah", "host=db password=*** user=oah"),
        ("host=db PASSWORD = 'a b=c' user=oah", "host=db PASSWORD = *** user=oah"),
        ("nats://token@gateway:4222", "nats://***@gateway:4222"),
        ("oah:hunter2@db/oah", "oah:***@db/oah"),
        ("redis://:hunter2", "redis://:***"),
    ],
)
def test_credentials_are_masked(url: str, masked: str) -> None:
    assert mask_url(url) == mask_url(masked) == masked


@pytest.mark.parametrize(
    "url", ["", "postgresql://oah@a:1,b:2/oah?sslmode=require", "redis://[::1]:6379/0", "sqlite:////home/a@b/oah.db"]
)
def test_url_without_credentials_is_unchanged(url: str) -> None:
    assert mask_url(url) == url


@seed(1)
@given(
    st.sampled_from(
        ["redis://:{}@h:1/0", "postgresql://u:{}@[::1]/d?a=b", "u:{}@h", "redis:/:{}@h", " 'x://a@b:{}@h'"]
    ),
    st.text(string.punctuation + "Z \n1"),
)
def test_no_part_of_a_password_survives(template: str, middle: str) -> None:
    assert "Z" not in mask_url(template.format(f"Z{middle}Z"))


@seed(1)
@given(
    st.sampled_from(["redis://h:1?password={}", "x://h?a=1&sslpassword={}&b=2", "host=h password={} port=1"]),
    st.text(string.punctuation.replace("=", "") + "Z "),
)
def test_no_part_of_a_password_parameter_survives(template: str, middle: str) -> None:
    assert "Z" not in mask_url(template.format(f"Z{middle}Z"))


def test_messages_keep_everything_but_credentials() -> None:
    assert mask_text("http://h:1: refused for a@b, key=x") == "http://h:1: refused for a@b, key=x"
    assert mask_text("header b'oahk_example' or oahr.run_1.abc") == "header b'oahk_***' or oahr.***"


@pytest.mark.parametrize("formatter", [TextFormatter("api"), JsonFormatter("api")])
def test_logs_mask_messages_fields_and_tracebacks(formatter: logging.Formatter) -> None:
    url = "redis://:hunter2@h"
    error = ValueError(url)
    record = logging.makeLogRecord(
        {"levelname": "INFO", "msg": url, "url": url, "cause": error, "exc_info": (ValueError, error, None)}
    )
    line = formatter.format(record)
    assert "hunter2" not in line
    assert line.count("redis://:***@h") == 4


@pytest.mark.parametrize(
    "text",
    [
        "ghp_" + "a" * 36,
        "sk-ant-api03-" + "Dummy1x_" * 9,
        "glpat-Dummy1x-Dummy1x_Dumm",
        "AKIA" + "DUMMY123" * 2,
        "0123456789abcdef" * 2 + "01234567",
        "0123456789ABCDEF" * 2,
        "whsec_" + "Dummy1xx" * 4,
    ],
)
def test_token_is_recognized(text: str) -> None:
    assert looks_like_token(text)


@pytest.mark.parametrize(
    "name",
    [
        "GITHUB_TOKEN",
        "sk-prod",
        "ghp_deploy_token_of_the_shop_2027",
        "tenant_" + "0123456789abcdef" * 2,
        "ProductionDatabaseAdministratorPassword2",
        "123e4567-e89b-12d3-a456-426614174000",
    ],
)
def test_name_is_no_token(name: str) -> None:
    assert not looks_like_token(name)
