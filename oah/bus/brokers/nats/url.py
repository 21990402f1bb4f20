"""Parse the URL of a NATS bus: `nats://USER:PASSWORD@HOST:PORT,HOST:PORT?OPTION=VALUE`."""

import logging
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from oah.errors import InvalidRequest
from oah.tls import create_client_context

log = logging.getLogger(__name__)

_FILES = ("creds", "ca", "cert", "key")
_OPTIONS = ("replicas", "stream_mib", *_FILES)


@dataclass(frozen=True, slots=True)
class NatsUrl:
    """The servers, credentials and stream options of a bus URL."""

    servers: list[str]
    credentials: str = field(repr=False)
    files: dict[str, str]
    replicas: int
    stream_mib: int | None

    @classmethod
    def parse(cls, url: str) -> NatsUrl:
        """Parse and check a URL. Raises InvalidRequest."""
        address, _, query = url.partition("?")
        scheme, _, rest = address.partition("://")
        credentials, _, hosts = rest.replace(f",{scheme}://", ",").rpartition("@")
        servers = [_check_server(f"{scheme}://{host.strip()}") for host in hosts.split(",")]
        options = dict(parse_qsl(query))
        if unknown := sorted(options.keys() - _OPTIONS):
            log.warning("ignoring bus URL option %s: expected %s", ", ".join(unknown), ", ".join(_OPTIONS))
        files = {name: options[name] for name in _FILES if name in options}
        for name, path in files.items():
            if not Path(path).is_file():
                raise InvalidRequest(f"{name} in the bus URL is not a file: {path}")
        replicas = _parse_number(options, "replicas", limit=5) or 1
        return cls(servers, credentials, files, replicas, _parse_number(options, "stream_mib", limit=65_536))

    def connect_options(self) -> dict[str, Any]:
        """Return the client's arguments. Files are read for each connection, so they can be renewed."""
        options: dict[str, Any] = {"servers": self.servers, "user_credentials": self.files.get("creds")}
        user, _, password = map(unquote, self.credentials.partition(":"))
        if password:
            options.update(user=user, password=password, inbox_prefix=f"_INBOX.{user}")
        elif user:
            options.update(token=user)
        if self.files.keys() & {"ca", "cert"}:
            options["tls"] = context = create_client_context(self.files.get("ca"))
            if "cert" in self.files:
                context.load_cert_chain(self.files["cert"], self.files.get("key"))
        return options


def _check_server(url: str) -> str:
    try:
        parts = urlsplit(url)
        if parts.hostname and parts.port != 0:
            return url
    except ValueError:
        pass
    raise InvalidRequest("the bus URL has an invalid host or port", hint="percent-encode the password")


def _parse_number(options: dict[str, str], name: str, *, limit: int) -> int | None:
    if (text := options.get(name)) is None:
        return None
    if not (text.isdecimal() and 1 <= int(text) <= limit):
        raise InvalidRequest(f"{name} in the bus URL must be 1 to {limit}, got {text!r}")
    return int(text)
