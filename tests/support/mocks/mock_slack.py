"""A stand-in for Slack on loopback, with its Web API, its files and a Socket Mode connection.

It has the habits that Slack documents: it repeats an unacknowledged event, drops one while no socket is open, limits
blocks, pages a thread, and keeps no `block_id` of a `markdown` block.
"""

import json
import math
import threading
import time
import uuid
from collections import defaultdict, deque
from contextlib import suppress
from html import escape as escape_html
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from urllib.parse import parse_qsl, urlsplit

from websockets.exceptions import ConnectionClosed
from websockets.sync.server import serve

from oah.slack.manifest import BOT_SCOPES
from tests.support.waiting import eventually

BOT_TOKEN, APP_TOKEN = "xoxb-dummy", "xapp-dummy"
BOT_USER, BOT = "U0BOT", "B0BOT"
CHANNEL, MEMBER = "C0SHOP", "U0MEMBER"
PAGE = 5
DROP_AFTER = "drop after storing"
"""A fault that closes the connection after the call has taken effect. Any other is an error code or an HTTP status."""


class Refused(Exception):
    pass


def find_invalid(blocks):
    """Return why Slack would reject some blocks."""
    texts = {"section": 3_000, "markdown": 12_000}
    ids = [each["block_id"] for each in blocks if "block_id" in each]
    for block in blocks:
        text = block.get("text", {"text": "none"})
        if not 0 < len(text if isinstance(text, str) else text["text"]) <= texts.get(block["type"], 4):
            return "text"
        elements = block.get("elements", [{}])
        if not 0 < len(elements) <= {"actions": 25}.get(block["type"], 10):
            return "elements"
        if any(not 0 < len(each["text"]["text"]) <= 75 for each in elements if each.get("type") == "button"):
            return "label"
    return "blocks" if len(blocks) > 50 or len(set(ids)) < len(ids) or any(len(each) > 255 for each in ids) else None


class MockSlack:
    def __init__(self, *, repeat_seconds=3.0):
        self.team = f"T{uuid.uuid4().hex[:8].upper()}"
        self.scopes = set(BOT_SCOPES)
        self.users, self.channels, self.files = {}, {}, {}
        self.redirects = {}
        """The address to which each of some paths leads."""
        self.token_refusal = None
        """The error with which every call of the bot token fails."""
        self.add_user(MEMBER)
        self.add_channel(CHANNEL)
        self.messages = defaultdict(list)
        """The messages of each thread, by its channel and its first timestamp."""
        self.private, self.calls, self.posts, self.events = [], [], [], []
        self.edits = []
        self.faults = defaultdict(deque)
        self.on_step = lambda _method: None
        """Called before a call takes effect, and again before its response."""
        self.acknowledged = set()
        self.accepts_sockets = True
        self._unacknowledged = {}
        self.repeat_seconds = repeat_seconds
        self._sockets = []
        self._numbers = count(1)
        self._lock = threading.RLock()
        self._closing = threading.Event()
        self._http = ThreadingHTTPServer(("127.0.0.1", 0), _Handler)
        self._http.slack = self
        self._http.handle_error = lambda *_: None  # A killed bridge resets its connections.
        self._websocket = serve(self._hold_socket, "127.0.0.1", 0, compression=None, close_timeout=0.1)
        self.origin = f"http://127.0.0.1:{self._http.server_port}"
        self.url = f"{self.origin}/api/"
        for target in (lambda: self._http.serve_forever(0.05), self._websocket.serve_forever, self._repeat):
            threading.Thread(target=target, daemon=True).start()

    def close(self):
        self._closing.set()
        self.drop_sockets()
        self._websocket.shutdown()
        self._http.shutdown()
        self._http.server_close()

    @property
    def env(self):
        return {"OAH_SLACK__BOT_TOKEN": BOT_TOKEN, "OAH_SLACK__APP_TOKEN": APP_TOKEN, "OAH_SLACK__API_URL": self.url}

    # What people do

    def add_user(self, user, **fields):
        profile = {"email": f"{user.lower()}@example.org"}
        self.users[user] = {
            "id": user,
            "team_id": self.team,
            "real_name": f"Name of {user}",
            "profile": profile,
        } | fields
        return user

    def add_channel(self, channel, **fields):
        self.channels[channel] = {"id": channel, "is_private": True, "is_member": True} | fields

    def add_file(self, name, content, **fields):
        self.files[name] = content
        url = f"{self.origin}/files/{name}"
        return {
            "name": name,
            "size": len(content or b""),
            "mimetype": "text/plain",
            "url_private_download": url,
        } | fields

    def write(self, text, root=None, *, user=MEMBER, channel=CHANNEL, **fields):
        """Store a message, and return it."""
        with self._lock:
            timestamp = f"{int(time.time())}.{next(self._numbers):06}"
            message = {"type": "message", "ts": timestamp, "user": user, "text": text, **fields}
            message |= {"thread_ts": root} if root else {}
            self.messages[channel, root or timestamp].append(message)
        return message

    def mention(self, text, root=None, *, channel=CHANNEL, **fields):
        """Store a message that mentions the app, and send its event. Return its timestamp."""
        message = self.write(f"<@{BOT_USER}> {text}", root, channel=channel, **fields)
        self.send_event(message, channel)
        return message["ts"]

    def send_event(self, message, channel=CHANNEL):
        event = message | {"type": "app_mention", "channel": channel, "event_ts": message["ts"]}
        self.events.append(event)
        self.acknowledged.discard(message["ts"])
        payload = {"type": "event_callback", "team_id": self.team, "event": event}
        with self._lock:
            if self._send({"type": "events_api", "envelope_id": message["ts"], "payload": payload}):
                self._unacknowledged[message["ts"]] = (time.monotonic(), payload)

    def click(self, message, label, *, user=MEMBER, channel=CHANNEL):
        [button] = [each for each in list_buttons(message) if each["text"]["text"] == label]
        payload = {"type": "block_actions", "user": {"id": user}, "channel": {"id": channel}, "actions": [button]}
        self._send({"type": "interactive", "envelope_id": uuid.uuid4().hex, "payload": payload | {"message": message}})

    def list_posts(self, root, kind="", channel=CHANNEL):
        """Return the app's posts whose mark has a kind: `start`, `before`, `q`, `refused`, or `2` for an end."""
        with self._lock:
            own = [json.loads(json.dumps(each)) for each in self.messages[channel, root] if each.get("bot_id") == BOT]
        return [each for each in own if read_tag(each).split(":", 2)[2].startswith(kind)]

    def await_posts(self, root, kind, number=1, *, within=40, **options):
        """Wait until a thread has a number of posts of a kind, and return them."""

        def find():
            posts = self.list_posts(root, kind, **options)
            return posts if len(posts) >= number else None

        return eventually(find, within=within, every=0.05, description=f"{number} posts of the kind {kind}")

    def await_text(self, root, kind, text, index=0, *, within=40):
        """Wait until one of a thread's posts of a kind has a text, and return that post."""

        def find():
            return next(
                (each for each in self.list_posts(root, kind)[index : index + 1] if text in read_text(each)), None
            )

        return eventually(find, within=within, every=0.05, description=f"a post of the kind {kind} says {text!r}")

    def is_under_way(self, timestamp):
        """Return whether an event was acknowledged, or will be repeated."""
        with self._lock:
            return timestamp in self.acknowledged or timestamp in self._unacknowledged

    def await_acknowledgement(self, timestamp):
        eventually(lambda: timestamp in self.acknowledged, within=40, every=0.02)

    # The socket

    def await_socket(self):
        eventually(lambda: self._sockets, within=40, every=0.02, description="the bridge connects")

    def ask_to_reconnect(self):
        before = [*self._sockets]
        self._send({"type": "disconnect", "reason": "refresh_requested"})
        eventually(lambda: self._sockets and not set(before) & set(self._sockets), within=40, every=0.02)

    def stop_repeating(self):
        """Send each event only once. A slow bridge would otherwise refuse a repeat too, with a further message."""
        self.repeat_seconds = math.inf

    def drop_sockets(self):
        for each in [*self._sockets]:
            each.close()

    def _send(self, envelope):
        for each in self._sockets[-1:]:
            with suppress(ConnectionClosed):
                each.send(json.dumps(envelope))
                return True
        return False

    def _hold_socket(self, connection):
        self._sockets.append(connection)
        try:
            with suppress(ConnectionClosed):
                connection.send(json.dumps({"type": "hello"}))
                for text in connection:
                    envelope_id = json.loads(text)["envelope_id"]
                    with self._lock:
                        self._unacknowledged.pop(envelope_id, None)
                        self.acknowledged.add(envelope_id)
        finally:
            self._sockets.remove(connection)

    def _repeat(self):
        while not self._closing.wait(0.05):
            with self._lock:
                for name, (sent_at, payload) in [*self._unacknowledged.items()]:
                    envelope = {"type": "events_api", "envelope_id": name, "payload": payload, "retry_attempt": 1}
                    if time.monotonic() - sent_at > self.repeat_seconds and self._send(envelope):
                        self._unacknowledged[name] = (time.monotonic(), payload)

    # The Web API

    def answer(self, method, token, fields):
        if token != (APP_TOKEN if method == "apps.connections.open" else BOT_TOKEN):
            raise Refused("invalid_auth")
        if token == BOT_TOKEN and self.token_refusal:
            raise Refused(self.token_refusal)
        if "channel" in fields and fields["channel"] not in self.channels:
            raise Refused("channel_not_found")
        with self._lock:
            return getattr(self, f"_{method.replace('.', '_').lower()}")(**fields)

    def _auth_test(self):
        return {"team_id": self.team, "user_id": BOT_USER, "bot_id": BOT}

    def _apps_connections_open(self, **_):
        if not self.accepts_sockets:
            raise Refused("internal_error")
        return {"url": f"ws://127.0.0.1:{self._websocket.socket.getsockname()[1]}/link?ticket=1"}

    def _users_info(self, user):
        if user not in self.users:
            raise Refused("user_not_found")
        return {"user": self.users[user]}

    def _conversations_info(self, channel):
        return {"channel": self.channels[channel]}

    def _conversations_replies(self, channel, ts, limit, cursor="0"):
        if not self.messages.get((channel, ts)):
            raise Refused("thread_not_found")
        first, *replies = self.messages[channel, ts]
        end = int(cursor) + min(int(limit), PAGE)
        return {
            "messages": [first, *replies[int(cursor) : end]],  # Each page repeats the first message.
            "response_metadata": {"next_cursor": str(end) if end < len(replies) else ""},
        }

    def _chat_postmessage(self, channel, text, blocks, thread_ts=None, **options):
        if self.channels[channel].get("is_archived"):
            raise Refused("is_archived")
        self.posts.append({"channel": channel, "text": text, "blocks": blocks, **options})
        stored = self.write(text, thread_ts, user=BOT_USER, channel=channel, bot_id=BOT, blocks=self._store(blocks))
        return {"ts": stored["ts"]}

    def _chat_update(self, channel, ts, text, blocks):
        [message] = [
            each
            for (where, _), thread in self.messages.items()
            for each in thread
            if (where, each["ts"]) == (channel, ts)
        ]
        if any(
            len(escape_html(each["text"]["text"], quote=False)) > 3_000 for each in blocks if each["type"] == "section"
        ):
            raise Refused("invalid_blocks")  # An edit counts the escaped form.
        self.edits.append({"channel": channel, "text": text, "blocks": blocks, "at": time.monotonic()})
        message |= {"text": text, "blocks": self._store(blocks)}
        return {}

    def _chat_postephemeral(self, channel, user, text, thread_ts=None):
        self.private.append((user, text))
        return {}

    def _store(self, blocks):
        if find_invalid(blocks):
            raise Refused("invalid_blocks")
        stored = [_convert_markdown(each["text"]) if each["type"] == "markdown" else each for each in blocks]
        return [{"block_id": uuid.uuid4().hex[:5]} | each for each in stored]


def _convert_markdown(text):
    section = {"type": "rich_text_section", "elements": [{"type": "text", "text": text}]}
    return {"type": "rich_text", "elements": [section]}


def read_tag(message):
    return message["blocks"][-1]["block_id"]


def read_text(message):
    """Return a post's visible text."""
    parts = [each for block in message["blocks"] for each in block.get("elements") or [block["text"]]]
    parts = [inner for each in parts for inner in (each.get("elements", [each]) if isinstance(each, dict) else [each])]
    parts = [{"type": "markdown", "text": each} if isinstance(each, str) else each for each in parts]
    return "\n".join(each["text"] for each in parts if each["type"] != "button")


def list_buttons(message):
    return [each for block in message["blocks"] if block["type"] == "actions" for each in block["elements"]]


class _Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        slack = self.server.slack
        slack.calls.append(self.path)
        content = slack.files.get(self.path.removeprefix("/files/"))
        if self.path in slack.redirects:
            self._respond(302, b"", {"location": slack.redirects[self.path]})
        elif content is None or self.headers.get("authorization") != f"Bearer {BOT_TOKEN}":
            self._respond(200, b"<html>Sign in</html>", {"content-type": "text/html"})
        else:
            self._respond(200, content, {"content-type": "text/plain"})

    def do_POST(self):
        slack, url = self.server.slack, urlsplit(self.path)
        method = url.path.removeprefix("/api/")
        body = self.rfile.read(int(self.headers.get("content-length") or 0)).decode()
        is_json = self.headers.get("content-type", "").startswith("application/json")
        fields = dict(parse_qsl(url.query)) | (json.loads(body or "{}") if is_json else dict(parse_qsl(body)))
        token = self.headers.get("authorization", "").removeprefix("Bearer ")
        slack.calls.append(method)
        slack.on_step(method)
        fault = slack.faults[method].popleft() if slack.faults[method] else None
        status = fault if isinstance(fault, int) else 200
        try:
            if fault not in (None, DROP_AFTER):
                raise Refused({429: "ratelimited", 500: "internal_error"}.get(fault, fault))
            document = {"ok": True, **slack.answer(method, token, fields)}
        except Refused as refusal:
            document = {"ok": False, "error": str(refusal)}
        slack.on_step(method)
        if fault != DROP_AFTER:
            headers = {"content-type": "application/json", "x-oauth-scopes": ",".join(slack.scopes), "Retry-After": "1"}
            self._respond(status, json.dumps(document).encode(), headers)

    def _respond(self, status, body, headers):
        self.send_response(status)
        for name, value in {**headers, "content-length": len(body)}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)
