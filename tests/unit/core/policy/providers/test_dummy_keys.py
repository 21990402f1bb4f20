"""Test how made-up keys are told from generated ones."""

import random
import string
import uuid

import pytest

from oah.core.policy.providers.dummy_keys import is_ordinary_text, is_placeholder_key


@pytest.mark.parametrize(
    "key", ["anything", "sk-no-key-required", "<YOUR_API_KEY>", "notNeeded", "password123", "12345678", "x" * 40]
)
def test_made_up_key_is_ordinary_text(key):
    assert is_ordinary_text(key)


def test_generated_keys_are_not_ordinary_text():
    source = random.Random(1)
    alphabets = (string.ascii_lowercase, string.digits, "0123456789abcdef", string.ascii_letters + string.digits + "-_")
    keys = ["sk-" + "".join(source.choices(alphabet, k=22)) for alphabet in alphabets * 1000]
    keys += [str(uuid.UUID(int=source.getrandbits(128))) for _ in range(1000)]
    assert list(filter(is_ordinary_text, keys)) == []


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("A_API_KEY", "ollama", True),
        ("A_AUTH_TOKEN", "ollama", True),
        ("A_PASSWORD", "ollama", False),
        ("A_API_KEY", "sk-no-key", False),
        ("A_API_KEY", "qZxWvBnMkLpQwErTy", False),
    ],
)
def test_only_one_plain_word_as_a_providers_key_is_a_placeholder(name, value, expected):
    assert is_placeholder_key(name, value) is expected
