"""Encrypt stored secrets with AES-256-GCM, under keys from the settings or from a file in the data directory."""

import hmac
import secrets
from contextlib import suppress
from pathlib import Path

lazy from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
lazy from cryptography.hazmat.primitives import hashes, serialization
lazy from cryptography.hazmat.primitives.asymmetric import padding, rsa
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from oah.core.model.ids import WorkspaceId
from oah.core.parsing.text import decode_text
from oah.errors import Conflict, InvalidRequest
from oah.files.atomic import write_atomic
from oah.ports.store.access.secrets import EncryptedSecret

KEY_FILE = "secrets.key"
MIN_KEY_LENGTH = 32
_NONCE_BYTES = 12
_SETUP_HINT = "set OAH_SECRETS_KEY for the API and the workers to the output of `openssl rand -base64 32`"


class AesCipher:
    """`SecretCipher` that encrypts with the first key and decrypts with any.

    The key file is read on each use. The `cryptography` package is imported on first use, because most processes never
    need it.
    """

    def __init__(self, configured: str | None, data_dir: Path) -> None:
        self._configured = configured
        self._path = data_dir / KEY_FILE

    def encrypt(self, workspace_id: WorkspaceId, name: str, value: str) -> EncryptedSecret:
        """Encrypt a value and bind it to its workspace and name."""
        key_id, key = next(iter(self._load_keys().items()))
        nonce = secrets.token_bytes(_NONCE_BYTES)
        ciphertext = AESGCM(key).encrypt(nonce, value.encode(), f"{workspace_id}/{name}".encode())
        return EncryptedSecret(workspace_id, name, key_id, nonce + ciphertext)

    def decrypt(self, secret: EncryptedSecret) -> str:
        """Return a secret's value."""
        keys, identity = self._load_keys(), f"{secret.workspace_id}/{secret.name}"
        if secret.key_id not in keys:
            raise Conflict(
                f"the secret {identity} was encrypted with key {secret.key_id}, but this process has {', '.join(keys)}",
                code="secrets_key_wrong",
                hint=f"add that key to OAH_SECRETS_KEY or {KEY_FILE}; if lost, delete the secret and set it again",
            )
        nonce, ciphertext = secret.ciphertext[:_NONCE_BYTES], secret.ciphertext[_NONCE_BYTES:]
        try:
            return AESGCM(keys[secret.key_id]).decrypt(nonce, ciphertext, identity.encode()).decode()
        except InvalidTag, ValueError:
            message = f"the stored value of the secret {identity} is damaged"
            raise Conflict(message, code="secret_damaged", hint="delete the secret and set it again") from None

    def key_ids(self) -> frozenset[str]:
        try:
            return frozenset(self._load_keys())
        except Conflict:
            return frozenset()

    def validate_keys(self) -> None:
        """Raise Conflict if a key is malformed. Having no key is valid."""
        try:
            self._load_keys()
        except Conflict as error:
            if error.code != "secrets_key_missing":
                raise

    def _load_keys(self) -> dict[str, bytes]:
        """Return the AES keys by ID, in their configured order."""
        lines = (self._configured or self._read_file()).splitlines()
        words = (word for line in lines if not line.lstrip().startswith("#") for word in line.replace(",", " ").split())
        keys = [word.strip("\"'").encode() for word in words]
        if not keys:
            raise Conflict("no key for stored secrets is configured", code="secrets_key_missing", hint=_SETUP_HINT)
        if min(map(len, keys)) < MIN_KEY_LENGTH:
            source = "OAH_SECRETS_KEY" if self._configured else self._path
            message = f"a key for stored secrets in {source} has fewer than {MIN_KEY_LENGTH} characters"
            raise Conflict(message, code="secrets_key_wrong", hint=_SETUP_HINT)
        return {hmac.digest(key, b"id", "sha256").hex()[:12]: hmac.digest(key, b"encrypt", "sha256") for key in keys}

    def _read_file(self) -> str:
        try:
            return decode_text(self._path.read_bytes(), source=KEY_FILE)
        except FileNotFoundError:
            return ""
        except (OSError, InvalidRequest) as error:
            raise Conflict(f"cannot read the key for stored secrets: {error}", code="secrets_key_missing") from error


def create_key_file(data_dir: Path) -> None:
    """Write a random key with mode 0600. An existing file is never replaced."""
    if (data_dir / KEY_FILE).exists():
        return
    with suppress(FileExistsError):
        write_atomic(data_dir / KEY_FILE, secrets.token_urlsafe(32) + "\n", mode=0o600, overwrite=False)


def sign_rs256(pem: str, data: bytes) -> bytes:
    """Sign data with an RSA private key, using the RS256 algorithm of JSON Web Tokens.

    Raises ValueError if the key is unusable. The error message never contains the key.
    """
    with suppress(ValueError, TypeError, UnsupportedAlgorithm):
        key = serialization.load_pem_private_key(pem.strip().encode(), password=None)
        if isinstance(key, rsa.RSAPrivateKey):
            return key.sign(data, padding.PKCS1v15(), hashes.SHA256())
    raise ValueError("the secret is not an RSA private key in PEM format without a passphrase")
