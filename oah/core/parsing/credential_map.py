"""Separate the credential material in a secret's value from text that ordinary files also contain.

A value is often a whole file, such as a kubeconfig. Its `kind: Config` line and its PEM headers are not secret. The
result is a map with one flag for each byte of the value. Text of an unknown shape counts as credential material.
"""

import binascii
import re
from collections.abc import Iterable, Iterator

from oah.core.parsing.embedded_secrets import find_embedded_secrets

type _Span = tuple[int, int]

_LINE = re.compile(rb"\S(?:[^\r\n]*\S)?")
_NAMED_LINE = re.compile(
    rb"""(?:export[ ]|-[ ])?(?:["'][^"']+["'][ ]*[:=]|[\w.@/:-]+[ ]*=(?!=|$)|[\w.-]+[ ]*=$|[\w./-]+:(?:[ ]|$))
    |(?:machine|login|account|password)[ \t]|default\b|<[\w/?!]|\[[^][]+\]+$|[#;]+(?:[ ]|$)|//[ ]|-----""",
    re.VERBOSE,
)
"""A field, a `.netrc` entry, an XML tag, a section, a comment or a PEM header."""
_LIST_ITEM = re.compile(rb"""- |".*",?$|\W+$""")
_SECRET_WORD = (
    rb"(?:pass(?:word|wd|phrase)?|pwd?|secret|token|key|auth|authorization|credential|salt|pin|cookie|mnemonic)s?"
)
_SECRET_FIELD = re.compile(
    rb"""(?:%b(?P<suffix>[\w.-]{1,32})?(?:["']?[ \t]*[:=]|>)|(?<!\S)password[ \t])[ \t]*
    (?=(?P<value>"(?:[^"\\]|\\.)*"|'[^']*'|[^<]*))"""
    % _SECRET_WORD,
    re.IGNORECASE | re.VERBOSE,
)
_OPENS_BLOCK = re.compile(rb"[|>\[]?[+-]?")
_NO_CREDENTIAL = re.compile(
    rb"(?i:true|false|null|none|yes|no)\W*|\d{1,3}\W*|(?:~?/|\./|\$\{|https?://|[{\[]).*|\W{0,3}"
)
_PLAIN_SETTING = re.compile(rb"[A-Za-z_. -]*|\d+[a-z]?")
_SETTING_SUFFIX = re.compile(
    rb"""[a-z]+(?:[_.-].*)?|.*(?i:algorithm|alias|class|dir|domain|enabled|encoder|encoding|expiry|field|file|format
    |header|host|id|issuer|length|lifetime|method|mode|name|path|policy|prefix|provider|ref|scheme|scopes?|seconds|size
    |source|timeout|ttl|type|uri|url|user|version)""",
    re.VERBOSE,
)
"""What follows a secret word in the name of an ordinary setting: the rest of another word, or a word such as `type`."""
_URL_PASSWORD = re.compile(rb"://[^\s/:@]*:(?!\$)([^\s/]+)@")

_RUN = re.compile(rb"(?:[A-Za-z_][\w-]*=(?=[\w+/-]))?(?:[a-z]{2,}[/_-]|AKIA|ASIA)*([\w+/=-]+)")
"""Matches a run of characters that could be a token.

Group 1 leaves out a variable's name and a prefix such as `sk_live_`.
"""
_MIN_TOKEN_BYTES = 16
_ALTERNATION = re.compile(rb"[A-Za-z](?=\d)|\d(?=[A-Za-z])|[a-z](?=[A-Z](?![a-z]{2}))")
_MIN_ALTERNATIONS = 4
"""How often a text must change between letters and digits to count as generated.

Names such as `v1alpha1` change less often.
"""
_UNBROKEN = re.compile(rb"(?=[A-Za-z]{0,32}\d)[A-Za-z\d]{16}|(?=\d{0,11}[a-f])[\da-f]{12}")

_PEM = re.compile(rb"-----BEGIN ([A-Z\d ]+)-----((?:(?!-----).)*)-----END \1-----", re.DOTALL)
_PUBLIC_LABEL = re.compile(rb"CERTIFICATE|PUBLIC KEY|PARAMETERS")
_BODY_CHARACTER = re.compile(rb"(?<!\\)[A-Za-z\d+/]")
_SPACE = re.compile(rb"\s|\\[rn]")
_ENCODED_PEM = re.compile(rb"LS0tLS1CRUdJTi(?:[A-Za-z\d+/]|\r?\n(?=[A-Za-z\d+/]+=*\r?$))+=*", re.MULTILINE)
_JWT_HEADER = re.compile(rb"(?<![\w-])eyJ[\w-]+\.eyJ")
_KEY_STRUCTURE = re.compile(
    b"|".join(
        (
            rb"\x30\x82..\x02\x01\x00(?:\x30\x0d\x06\x09.{9}\x05\x00\x04\x82..|\x02\x82..\x00)",  # RSA
            rb"\x02\x03\x01\x00\x01\x02\x82..",  # its usual exponent
            rb"\A\x30\x81?.\x02\x01\x00\x30.\x06\x07.{12,24}\x02\x01\x01\x04.",  # elliptic curves, PKCS #8
            rb"\A\x30\x81?.\x02\x01\x01\x04.",  # elliptic curves, SEC 1
            rb"\xa0(?:\x0a\x06\x08.{8}|\x07\x06\x05.{5})\xa1\x81?.\x03\x81?.\x00\x04",  # their names
            rb"\A\x30\x2e\x02\x01\x00\x30\x05\x06\x03...\x04\x22\x04\x20",  # Ed25519
            rb"\Aopenssh-key-v1\x00.{0,80}?(?=\x00{3}.(?:ssh|ecdsa)-)",
            rb"\x00{3}.ssh-(?:ed25519|rsa(?:\x00{3}\x03...)?)\x00\x00..\x00?",
            rb"\x00{3}.ecdsa-sha2-nistp\d+\x00{3}\x08nistp\d+\x00{3}.\x04",
        )
    ),
    re.DOTALL,
)
"""Matches the bytes of a private key that are not secret.

These are lengths and algorithm identifiers, which all keys and certificates of one type share.
"""


def map_credentials(data: bytes) -> bytearray:
    """Return 1 for each byte of the value that is credential material, and 0 for the others."""
    lines = list(_LINE.finditer(data))
    embedded = [part.encode() for part in find_embedded_secrets(data.decode(errors="replace"))]
    named = sum(bool(_NAMED_LINE.match(line[0])) for line in lines)
    if named > 1 or (named and embedded) or data.lstrip().startswith(b'{"'):
        flags = bytearray(len(data))
        _set(flags, _find_in_lines(lines), 1)
        _set(flags, (found.span(1) for found in _URL_PASSWORD.finditer(data)), 1)
        _set(flags, (found.span() for part in embedded for found in re.finditer(re.escape(part), data)), 1)
        generated = [run for run in _RUN.finditer(data) if _is_generated(run[1])]
        _set(flags, (run.span(1) for run in generated), 1)
        _set(flags, ((run.start(), run.start(1)) for run in generated if len(run[1]) >= _MIN_TOKEN_BYTES), 0)
    else:
        flags = bytearray(b"\1" * len(data))
    _map_keys(data, flags)
    _set(flags, (header.span() for header in _JWT_HEADER.finditer(data)), 0)
    return flags


def map_base64(flags: bytes | bytearray) -> bytes:
    """Return the flags of the base64 characters that encode bytes with these flags."""
    return bytes(flags[bit // 8] & flags[(bit + 5) // 8] for bit in range(0, len(flags) * 8 - 5, 6))


def _find_in_lines(lines: list[re.Match[bytes]]) -> Iterator[_Span]:
    """Yield the values of fields that are named like secrets, and the lines of an unknown shape."""
    below_secret = False
    for line in lines:
        fields = list(_SECRET_FIELD.finditer(line.string, *line.span()))
        yield from (field.span("value") for field in fields if _may_be_credential(field))
        if _NAMED_LINE.match(line[0]) or line[0].startswith(b'{"'):
            below_secret = any(not field["suffix"] and _OPENS_BLOCK.fullmatch(field["value"]) for field in fields)
        elif below_secret or not _LIST_ITEM.match(line[0]):
            yield line.span()


def _may_be_credential(field: re.Match[bytes]) -> bool:
    """Return whether the value of a field that is named like a secret may be a credential.

    A plain word counts as one for `PASSWORD` or `PASSWORD_PROD`, but not for `PASSWORD_ENCODER`.
    """
    value = field["value"].strip(b"\"'")
    is_setting = _SETTING_SUFFIX.fullmatch(field["suffix"] or b"") and _PLAIN_SETTING.fullmatch(value)
    return not (is_setting or _NO_CREDENTIAL.fullmatch(value))


def _is_generated(run: bytes) -> bool:
    return len(_ALTERNATION.findall(run)) >= _MIN_ALTERNATIONS or bool(_UNBROKEN.search(run))


def _map_keys(data: bytes, flags: bytearray) -> None:
    """Flag only the bodies of private keys within PEM blocks, also if a block is base64-encoded."""
    for block in _PEM.finditer(data):
        _set(flags, [block.span()], 0)
        if not _PUBLIC_LABEL.search(block[1]):
            _set(flags, [block.span(2)], 1)
            positions, key = _decode(data, block.span(2))
            inner = bytearray(b"\1" * len(key))
            _set(inner, (structure.span() for structure in _KEY_STRUCTURE.finditer(key)), 0)
            _copy(inner, flags, positions)
            _set(flags, (space.span() for space in _SPACE.finditer(data, *block.span(2))), 0)
    for encoded in _ENCODED_PEM.finditer(data):
        positions, text = _decode(data, encoded.span())
        inner = bytearray(0 if byte in b"\r\n" else 1 for byte in text)
        _map_keys(text, inner)
        _set(flags, [encoded.span()], 0)
        _copy(inner, flags, positions)


def _decode(data: bytes, span: _Span) -> tuple[list[int], bytes]:
    """Return the positions of the base64 characters in a span, and the bytes that they encode."""
    positions = [character.start() for character in _BODY_CHARACTER.finditer(data, *span)]
    usable = positions[:-1] if len(positions) % 4 == 1 else positions
    return positions, binascii.a2b_base64(bytes(data[at] for at in usable) + b"==")


def _copy(decoded_flags: bytearray, flags: bytearray, positions: list[int]) -> None:
    for at, flag in zip(positions, map_base64(decoded_flags), strict=False):
        flags[at] = flag


def _set(flags: bytearray, spans: Iterable[_Span], flag: int) -> None:
    for begin, end in spans:
        flags[begin:end] = bytes([flag]) * (end - begin)
