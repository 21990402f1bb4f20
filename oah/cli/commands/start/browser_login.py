"""Get a key for `oah login --sso`. The browser may be on another machine."""

import os
import sys
import threading
import time
import webbrowser
from contextlib import closing, suppress
from typing import Any
from urllib.parse import urlencode

import click

from oah.cli.server_access.connection import RETRIES
from oah.client import Client
from oah.client.transport import Transport
from oah.errors import InvalidRequest, RequestError, Unauthorized, Unavailable

_POLL_SECONDS = 1


def fetch_key(url: str, workspace: str | None) -> str:
    """Show a code, and wait until the user has entered it and signed in. Raises `Unauthorized` if it expires."""
    started = _request_code(url)
    link = started["url"] + (f"?{urlencode({'workspace': workspace})}" if workspace else "")
    click.echo(f"open {link} and enter the code {started['code']}", err=True)
    _open_browser(link)
    deadline = time.monotonic() + started["expires_in_seconds"]
    with Client(url, started["key"], retries=0) as client:
        while time.monotonic() < deadline:
            time.sleep(_POLL_SECONDS)
            with suppress(Unauthorized, Unavailable):
                client.identity()
                return str(started["key"])
    raise Unauthorized("the code has expired", code="sign_in_failed", hint="run `oah login --sso` again")


def _request_code(url: str) -> Any:
    try:
        with closing(Transport(url, "", timeout=30, retries=RETRIES)) as api:
            return api.json("POST", "/console/sso/terminal")
    except RequestError as error:
        raise InvalidRequest(f"{url} offers no single sign-on", hint="omit --sso and enter an API key") from error


def _open_browser(link: str) -> None:
    """Open a graphical browser if there is one. A text browser would hide the code, and cannot run the console."""
    has_browser = sys.platform != "linux" or any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER")))
    if has_browser and link.startswith(("https://", "http://")):
        threading.Thread(target=webbrowser.open, args=[link], name="browser", daemon=True).start()
