"""Test the masking of secrets and run keys."""

import base64
import json
import random
import subprocess
from urllib.parse import quote, quote_plus

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.adapters.agents.terminal.secret_filter import compile_prefilter
from oah.core.parsing.patch_scan import patch_contains_secret
from oah.core.parsing.secret_mask import RUN_KEY_MASK, MaskedStream, SecretMask
from oah.ports.proxy import format_placeholder
from tests.support.samples.git_repos import create_repository, git

TOKEN = "sk-Zq81mVx07LbT4cRw9HyK2dNf6PgJ3sAe5UoX"
PASSWORD = 'Pä55 w/rd&"+?~ with spaces'
MASK = SecretMask([TOKEN, PASSWORD, "8-bytes!", "7-bytes", "line one of a key\nline two of a key\n"])
RUN_KEY = b"oahr.run_" + b"0a" * 13 + b".1." + b"9f" * 32


def stream(mask, data, size):
    masked = MaskedStream(mask, compile_prefilter(mask))
    chunks = [masked.feed(data[start : start + size]) for start in range(0, len(data), size)]
    return b"".join(chunks) + masked.feed(b"", final=True)


@pytest.mark.parametrize("value", [TOKEN, PASSWORD, "8-bytes!"])
def test_every_form_is_masked_at_every_chunk_size(value):
    for form in (value, quote(value), quote(value, safe=""), quote_plus(value), json.dumps(value)[1:-1]):
        data = form.encode()
        for size in range(1, len(data) + 2):
            padding = b"." * (size % 9)
            assert MASK.apply(padding + data) == padding + b"*" * len(data)
            assert stream(MASK, padding + data + b"\n", size)[len(padding) + 3 :] == b"*" * (len(data) - 3) + b"\n"


@pytest.mark.parametrize("encode", [base64.b64encode, base64.urlsafe_b64encode, base64.encodebytes])
def test_base64_is_masked_at_any_position(encode):
    for offset in range(60):
        masked = MASK.apply(encode(b"u" * offset + TOKEN.encode() + b"\n"))
        beyond_line_break = 15 if encode is base64.encodebytes else 0
        assert masked.count(b"*") >= len(TOKEN) * 4 // 3 - 1 - beyond_line_break
        assert b"OWY5" not in stream(RUN_KEY_MASK, encode(b"u" * offset + RUN_KEY), 50)


@given(
    st.text(st.sampled_from("\"\\\n\t\x01/é😀'abcXYZ019"), min_size=8, max_size=40),
    st.lists(st.booleans(), min_size=1, max_size=3),
)
def test_no_part_of_a_value_remains_in_nested_json_strings(value, escapes):
    form = value
    for ensure_ascii in escapes:
        form = json.dumps(form, ensure_ascii=ensure_ascii)[1:-1]
    data, mask = form.encode(), SecretMask([value])
    assert mask.apply(b"<" + data + b">") == b"<" + b"*" * len(data) + b">"
    assert stream(mask, data, 5)[3:] == b"*" * (len(data) - 3)


def test_value_quoted_by_a_shell_or_python_is_masked():
    value = "horse$ 'battery' \\ \"staple\"!"
    script = 'exec 2>&1; export -p; /bin/sh -c "export -p"; printf %q "$PW"; set -x; : "$PW"'
    printed = subprocess.check_output(["/bin/bash", "-c", script], env={"PW": value}, text=True) + repr(value)
    assert (printed.count("battery"), SecretMask([value]).text(printed).count("battery")) == (5, 0)


@pytest.mark.parametrize(
    "template",
    [
        "postgres://app:%s@db.internal:5432/shop",
        "redis://:%s@cache",
        "https://example.test/hook?user=app&access_token=%s&page=1",
        "host=db password='%s' user=app",
        "Server=db;Pwd=%s;Database=shop",
        '{"client_id":"shop","client_secret":"%s"}',
        "REGION=north\nAPI_KEY=%s\n",
        "user: app\npassword: %s\n",
        "app:%s",
        "Bearer %s",
    ],
)
def test_credential_inside_a_value_is_masked_on_its_own(template):
    mask = SecretMask([template % "Sup3r!S3cret"])
    assert mask.text("app cannot log in to shop with Sup3r!S3cret.") == "app cannot log in to shop with ************."
    assert patch_contains_secret(b'+PASSWORD = "Sup3r!S3cret"\n', mask)


def test_password_of_a_url_is_masked_after_decoding():
    assert SecretMask(["amqp://app:p%40ss%2Fw0rd@broker"]).text("with p@ss/w0rd") == "with *********"


@pytest.mark.parametrize("part", ["postgres", "Password", "change-me", "CHANGE_ME", "/run/keys/1", "${DB_PASSWORD}"])
def test_ordinary_text_inside_a_value_flags_no_patch(part):
    mask = SecretMask([f"postgres://app:{part}@db/shop", f'{{"password": "{part}", "project": "shop-2031"}}'])
    assert not patch_contains_secret(f"+Use {part} for shop-2031\n".encode(), mask)


def test_path_of_a_git_address_is_not_taken_for_a_token():
    assert not SecretMask(["git@example.test:team/shop-2.git"]).found_in(b"Clone team/shop-2.git")


def test_partly_coloured_value_is_masked_and_keeps_its_colours():
    line, parts = b"DB=%b\x1b[01;31m\x1b[K%b\x1b[m\x1b[K%b end\r\n", (b"postgres://", b"app", b":password@db")
    mask = SecretMask([b"".join(parts).decode()])
    assert stream(mask, line % parts, 100) == line % tuple(b"*" * len(part) for part in parts)


def test_wrapped_token_and_converted_lines_are_masked():
    assert MASK.text(f"{TOKEN[:20]}\r\n  {TOKEN[20:]}") == f"{'*' * 20}\r\n  {'*' * 19}"
    assert MASK.text("+line one of a key\r\n+line two of a key") == f"+{'*' * 17}\r\n+{'*' * 17}"


def test_every_fragment_of_a_token_is_masked():
    for start in range(len(TOKEN) - 15):
        assert stream(MASK, b" " * start + TOKEN[start : start + 16].encode(), 100).strip() == b"*" * 16


def test_run_key_is_masked_at_every_chunk_size():
    for size in range(1, 120):
        assert stream(RUN_KEY_MASK, (RUN_KEY + b"\n") * 3, size) == (RUN_KEY[:-64] + b"*" * 64 + b"\n") * 3


@given(st.lists(st.sampled_from(["7-bytes", "8-byte", TOKEN[:15], "Pä55", "\n", "é"])), st.integers(1, 20))
def test_other_output_is_unchanged(parts, size):
    data = "".join(parts).encode()
    assert stream(MASK, data, size) == data
    assert not MASK.found_in(data)


def test_only_a_possible_secret_is_held_back():
    masked = MaskedStream(MASK)
    assert [masked.feed_text(text) for text in ("Continue? yes", " sk-Zq", "!")] == ["Continue? yes", " ", "sk-Zq!"]


def test_json_data_is_masked_throughout():
    assert MASK.data({"8-bytes!": [1, None, {"a": "8-bytes!"}]}) == {"********": [1, None, {"a": "********"}]}


def test_secret_is_found_in_a_binary_patch(tmp_path):
    repository = create_repository(tmp_path / "project", {"cache.db": b"\0"})
    (repository / "cache.db").write_bytes(random.Random(1).randbytes(50_000) + TOKEN.encode())
    patch = git(repository, "diff", "--binary").encode() + b"\n"
    assert patch_contains_secret(patch, MASK)
    assert not patch_contains_secret(patch, SecretMask(["another secret"]))


@pytest.mark.parametrize("size", [1, 3, 12, 20])
def test_secret_that_is_drawn_in_pieces_is_masked(size):
    masked, spinner = MaskedStream(MASK), "\x1b[30;1H\x1b[2mWorking\x1b[0m"
    frames = [f"\x1b[10;{at + 1}H{TOKEN[at : at + size]}{spinner}" for at in range(0, len(TOKEN), size)]
    shown = [masked.feed_text(frame[:4]) + masked.feed_text(frame[4:]) for frame in frames]
    assert all(frame.endswith(spinner) for frame in shown)
    assert "".join(frame.partition("H")[2].removesuffix(spinner) for frame in shown)[7:] == "*" * (len(TOKEN) - 7)


def test_zeros_at_the_end_of_a_placeholder_are_no_secret_on_their_own():
    placeholder = format_placeholder("0123456789abcdef" * 2)
    mask, zeros = SecretMask([placeholder]), b"id-" + b"0" * 40
    assert not any(mask.found_in(each) for each in (zeros, base64.b64encode(zeros)))
    assert mask.text(placeholder) == "*" * len(placeholder)
