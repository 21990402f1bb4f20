"""A credential file as a secret: its credentials are masked, and other files of the same format are left alone."""

import base64
import json
import random
import shlex
import string
import textwrap
from urllib.parse import quote

import pytest

from oah.adapters.agents.terminal.secret_filter import compile_prefilter
from oah.core.parsing.patch_scan import patch_contains_secret
from oah.core.parsing.secret_mask import MaskedStream, SecretMask

RSA = "06092a864886f70d0101010500"
P256 = "06082a8648ce3d030107"
ED25519 = b"\0\0\0\x0bssh-ed25519\0\0\0\x20".hex()
OPENSSH = b"openssh-key-v1\0\0\0\0\x04none\0\0\0\x04none\0\0\0\0\0\0\0\x01\0\0\0\x33".hex()
KEYS = {
    "rsa": ("PRIVATE KEY", f"308204bd020100300d{RSA}048204a7308204a30201000282010100", 256, "0203010001", 900),
    "ec": ("PRIVATE KEY", f"308187020100301306072a8648ce3d0201{P256}046d306b0201010420", 32, "a14403420004", 64),
    "sec1": ("EC PRIVATE KEY", "30770201010420", 32, f"a00a{P256}a14403420004", 64),
    "ed25519": ("PRIVATE KEY", "302e020100300506032b657004220420", 32),
    "openssh": ("OPENSSH PRIVATE KEY", OPENSSH + ED25519, 32, "00000088", 8, ED25519, 32, "00000040", 64),
}
"""The label and layout of each key format: fixed bytes in hexadecimal, and the lengths of the random parts."""
PUBLIC_KEY = ("PUBLIC KEY", f"30820122300d{RSA}0382010f003082010a0282010100", 256, "0203010001")
CERTIFICATE = ("CERTIFICATE", "30820305308201eda0030201020208", 8, f"300d{RSA}", b"kubernetes".hex() * 3, 500)


def encode(text):
    return base64.b64encode(text.encode()).decode()


class Files:
    """Writes files with dummy credentials. `credentials` lists the text that must never show."""

    def __init__(self, seed):
        self.random, self.credentials = random.Random(seed), []

    def token(self, size, prefix="", alphabet=string.ascii_letters + string.digits):
        self.credentials.append("".join(self.random.choices(alphabet, k=size)))
        return prefix + self.credentials[-1]

    def pem(self, label, *layout):
        parts = [self.random.randbytes(each) if isinstance(each, int) else bytes.fromhex(each) for each in layout]
        body = base64.b64encode(b"".join(parts)).decode()
        if "PRIVATE" in label:
            start = 0
            for each, part in zip(layout, parts, strict=True):
                if isinstance(each, int) and each >= 32:
                    self.credentials.append(body[start * 4 // 3 + 2 : (start + each) * 4 // 3])
                start += len(part)
        return "\n".join((f"-----BEGIN {label}-----", *textwrap.wrap(body, 64), f"-----END {label}-----\n"))

    def kubeconfig(self):
        key = encode(self.pem(*KEYS["rsa"]))
        self.credentials += [key[140:500], key[600:-60]]
        header = encode('{"alg":"RS256","typ":"JWT"}')
        return textwrap.dedent(f"""\
            apiVersion: v1
            kind: Config
            clusters:
            - cluster:
                certificate-authority-data: {encode(self.pem(*CERTIFICATE))}
                server: https://kubernetes.example.test:6443
              name: production-europe-west1-cluster
            current-context: production
            preferences: {{}}
            users:
            - name: deployer
              user:
                client-key-data: {key}
                token: {header}.{self.token(60, "eyJ")}.{self.token(43)}
                exec:
                  apiVersion: client.authentication.k8s.io/v1alpha1
                  provideClusterInfo: true
                  args:
                  - get-token
                  - --cluster-name
            """)

    def service_account(self, indent=2):
        account = {
            "type": "service_account",
            "project_id": "shop-production",
            "private_key_id": self.token(40, alphabet="0123456789abcdef"),
            "private_key": self.pem(*KEYS["rsa"]),
            "auth_uri": "https://accounts.example.test/o/oauth2/auth",
            "token_uri": "https://oauth2.example.test/token",
            "auth_provider_x509_cert_url": "https://www.example.test/oauth2/v1/certs",
            "client_x509_cert_url": "https://www.example.test/robot/v1/metadata/x509/deployer%40shop.example.test",
        }
        return json.dumps(account, indent=indent)

    def compact_service_account(self):
        return self.service_account(indent=None)

    def npmrc(self):
        token = self.token(36, "npm_")
        return f"registry=https://npm.example.test/\nalways-auth=true\n//npm.example.test/:_authToken={token}\n"

    def dotenv(self):
        return textwrap.dedent(f"""\
            # Settings for production
            NODE_ENV=production
            export AWS_DEFAULT_REGION=us-east-1
            DATABASE_POOL_TIMEOUT_SECONDS=30
            PASSWORD_ENCODER=bcrypt
            TLS_KEY=/etc/ssl/private/shop.pem
            SENTRY_ENVIRONMENT=
            DATABASE_URL=postgres://app:{self.token(12)}@db.example.test/shop
            PAYMENT_SECRET_KEY={self.token(24, "sk_live_")}
            DB_PW={self.token(10, alphabet=string.ascii_lowercase)}
            SMTP_PASSWORD_OLD="{self.token(9, "!")}"
            WEBHOOK=https://hooks.example.test/services/{self.token(24)}
            """)

    def aws_credentials(self):
        return textwrap.dedent(f"""\
            [default]
            aws_access_key_id={self.token(16, "AKIA", string.ascii_uppercase + "234567")}
            aws_secret_access_key = {self.token(39, "/")}
            region = eu-central-1
            """)

    def docker_config(self):
        self.credentials.append(encode(self.random.randbytes(3).hex() + ":" + self.random.randbytes(7).hex()))
        auths = {"https://images.example.test/v1/": {"auth": self.credentials[-1]}}
        return json.dumps({"auths": auths, "credsStore": "desktop", "currentContext": "default"}, indent="\t")

    def netrc(self):
        first = f"machine git.example.test\n  login deployer\n  password {self.token(10)}\n"
        return f"{first}machine api.example.test login deployer password {self.token(14)}\n"

    def maven_settings(self):
        server = f"<id>releases</id>\n<username>deployer</username>\n<password>{self.token(10)}</password>"
        return f'<?xml version="1.0"?>\n<settings>\n<servers>\n<server>\n{server}\n</server>\n</servers>\n</settings>'

    def write(self, name):
        return self.pem(*KEYS[name]) if name in KEYS else getattr(self, name)()


FORMATS = [
    *KEYS,
    "kubeconfig",
    "service_account",
    "compact_service_account",
    "npmrc",
    "dotenv",
    "aws_credentials",
    "docker_config",
    "netrc",
    "maven_settings",
]
PRINTERS = [
    str,
    repr,
    json.dumps,
    shlex.quote,
    quote,
    lambda text: text.replace("\n", "\r\n"),
    lambda text: textwrap.indent(text, "+  "),
    lambda text: " ".join(reversed(text.splitlines())),
]


def stream(mask, text):
    masked = MaskedStream(mask, compile_prefilter(mask))
    chunks = [masked.feed_text(text[start : start + 509]) for start in range(0, len(text), 509)]
    return "".join(chunks) + masked.feed_text("", final=True)


@pytest.mark.parametrize("name", FORMATS)
def test_other_files_of_the_same_format_are_unchanged(name):
    mask = SecretMask([Files(0).write(name)])
    for other in map(Files, range(1, 6)):
        public = other.pem(*PUBLIC_KEY) + other.pem(*CERTIFICATE) + "kind: ConfigMap\n"
        for printed in (printer(other.write(name) + public) for printer in (*PRINTERS, encode)):
            assert stream(mask, printed) == printed
            assert not patch_contains_secret(printed.encode(), mask)


@pytest.mark.parametrize("name", FORMATS)
def test_credentials_are_masked_however_the_file_is_printed(name):
    files = Files(0)
    value = files.write(name)
    mask = SecretMask([value])
    assert set(mask.text(value)) <= set("*\n")
    pieces = {each[start : start + 8] for each in files.credentials for start in range(len(each) - 7)}
    for printed in (printer(value) for printer in PRINTERS):
        masked = stream(mask, printed)
        assert [piece for piece in pieces if piece in masked] == []
        assert patch_contains_secret(printed.encode(), mask)


@pytest.mark.parametrize("name", FORMATS)
def test_credentials_are_masked_in_wrapped_base64(name):
    files = Files(0)
    value = files.write(name)
    mask = SecretMask([value])
    pieces = {each[start : start + 6] for each in files.credentials for start in range(len(each) - 5)}
    for offset in range(0, 57, 4):
        masked = mask.text(base64.encodebytes(b" " * offset + value.encode() + b" " * 20).decode())
        decoded = base64.b64decode(masked.replace("*", "A")).decode(errors="replace")
        # The first and the last line can hold less than a fragment of the value.
        assert [piece for piece in pieces if piece in decoded[offset + 12 : offset + len(value) - 12]] == []


@pytest.mark.parametrize(
    ("value", "line"),
    [
        ("USER=app\nDB_PASSWORD=postgres\n", "DB_PASSWORD=postgres"),
        ("user: app\npassword: correct horse battery\n", "password: correct horse battery"),
        ("user: app\npassphrase: |\n  correct horse battery\n", "correct horse battery"),
        ("user: app\ntokens:\n- first-word\n- second-word\n", "- second-word"),
        ("USER=app\nLICENSE=AB12-CD34-EF56-GH78\n", "LICENSE=AB12-CD34-EF56-GH78"),
        ("db:5432:shop:app:sunshine\ndb:5432:blog:app:moonlight\n", "db:5432:blog:app:moonlight"),
        ("administrator\nPass=word!\n", "Pass=word!"),
        ("apple-river\ncloud-stone\n", "cloud-stone"),
    ],
)
def test_line_with_a_weak_or_unnamed_credential_is_masked(value, line):
    assert SecretMask([value]).text(line) == "*" * len(line)


@pytest.mark.parametrize(
    "line",
    [
        "DB_PASS_PROD=CorrectHorseBattery",
        "PASSWORD_PROD=Sunshineday",
        "dbPasswordProd: Sunshineday",
        "SECRET_KEY_BASE=correct-horse-battery",
        "PIN_CODE=48291736",
        "DATABASE_URL=postgres://app:sunshine@db/app",
        "MNEMONIC=abandon ability able about above absent",
    ],
)
def test_credential_made_of_words_is_masked_beside_ordinary_settings(line):
    settings = ["NODE_ENV=production", "TOKEN_TYPE=bearer", "author=Example Team", "keyboard_layout=dvorak"]
    mask = SecretMask(["\n".join([*settings, line])])
    assert line[-8:] not in stream(mask, line) and mask.found_in(line.encode())
    assert [stream(mask, each) for each in settings] == settings


def test_key_of_a_parsed_service_account_is_masked():
    files = Files(0)
    value = files.service_account()
    masked = SecretMask([value]).text(json.loads(value)["private_key"]).splitlines()
    assert (masked[0], set("".join(masked[2:-2]))) == ("-----BEGIN PRIVATE KEY-----", {"*"})


def test_start_of_a_file_that_is_drawn_in_pieces_is_unchanged():
    drawn = "\x1b[1;1HapiV\x1b[1;5Hersion:\x1b[1;13Hv2"
    assert stream(SecretMask([Files(0).kubeconfig()]), drawn) == drawn
