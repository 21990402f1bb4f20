"""Test how made-up keys are told from generated ones."""

import random
import string
import uuid

import pytest

from oah.core.policy.providers.dummy_keys import is_ordinary_text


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
