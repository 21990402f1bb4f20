"""Describe the HTTP API: requests from its OpenAPI document, responses from real calls."""

import re
from collections.abc import Iterator
from typing import Any

from tests.compatibility.deployment import Api, bearer
from tests.support import eventually

JSON_TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}


def requests(document: dict[str, Any]) -> Iterator[str]:
    """List routes, parameters and body fields. Names of path parameters and schemas are not part of the protocol."""

    def fields(name: str, schema: dict[str, Any], seen: tuple[str, ...] = ()) -> Iterator[str]:
        yield name
        if (target := schema.get("$ref", "").rpartition("/")[2]) and target not in seen:
            yield from fields(name, document["components"]["schemas"].get(target, {}), (*seen, target))
        if "type" in schema:
            yield f"{name}: {schema['type']}"
        yield from (f"{name} = {value}" for value in schema.get("enum", ()))
        yield from (f"{name} requires {field}" for field in schema.get("required", ()))
        for option in (*schema.get("anyOf", ()), *schema.get("oneOf", ()), *schema.get("allOf", ())):
            yield from fields(name, option, seen)
        for field, child in schema.get("properties", {}).items():
            yield from fields(f"{name}.{field}", child, seen)
        if "items" in schema:
            yield from fields(f"{name}[]", schema["items"], seen)

    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            route = f"{method.upper()} {re.sub(r'{[^}]*}', '{}', path)}"
            yield route
            for parameter in operation.get("parameters", ()):
                if parameter["in"] != "path":
                    name = f"{parameter['in']}.{parameter['name'].lower()}"
                    yield from (f"{route} {fact}" for fact in fields(name, parameter["schema"]) if ": null" not in fact)
                    if parameter.get("required"):
                        yield f"{route} requires {name}"
            body = operation.get("requestBody", {})
            if body.get("required"):
                yield f"{route} requires body"
            for content in body.get("content", {}).values():
                yield from fields(f"{route} body", content.get("schema", {}))


def _shape(name: str, value: Any, *, typed: bool) -> Iterator[str]:
    yield name
    if typed and value is not None:
        yield f"{name}: {JSON_TYPES[type(value)]}"
    if isinstance(value, dict):
        for field, child in value.items():
            yield from _shape(f"{name}.{field}", child, typed=typed)
    elif isinstance(value, list):
        for child in value:
            yield from _shape(f"{name}[]", child, typed=typed)


class Responses:
    """Calls routes on a new deployment and collects the status and fields of each response."""

    def __init__(self, api: Api) -> None:
        self.api = api
        self.ids: dict[str, str] = {}
        self.facts: set[str] = set()

    def call(self, route: str, body: Any = None, *, save: str = "", typed: bool = False) -> Any:
        """Record one response. Use `typed` only where timing cannot turn a value into null."""
        method, path = route.split()
        response = self.api.request(method, "/v1" + path.format(**self.ids), json=body)
        assert response.is_success, f"{route}: {response.text}"
        document = response.json() if response.content else None
        self.facts.update(_shape(f"{route} {response.status_code} body", document, typed=typed))
        if save:
            self.ids[save] = document["id"]
        return document

    def get(self, *paths: str, typed: bool = False) -> None:
        for path in paths:
            self.call(f"GET {path}", typed=typed)

    def first(self, path: str, save: str) -> None:
        items = eventually(
            lambda: self.api.call("GET", "/v1" + path.format(**self.ids))["items"], every=0.1, description=path
        )
        self.ids[save] = items[0]["id"]

    def collect(self) -> set[str]:
        resources = (self.runs, self.mail, self.schedules, self.webhooks, self.access, self.files, self.team_settings)
        for step in (*resources, self.errors, self.operations):
            step()
        return self.facts

    def runs(self) -> None:
        self.call("POST /sessions", {"agent": "shell"}, save="session", typed=True)
        self.ids["run"] = self.api.finish(self.api.submit(self.ids["session"], "echo hello"))
        retry = {"initial_seconds": 0.1, "on": ["exit_nonzero"]}
        failing = self.api.submit(self.ids["session"], "false", max_retries=1, retry=retry)
        self.ids["failed"] = self.api.finish(failing, "failed")
        self.get("/runs", "/runs/{run}", "/runs/{failed}", "/runs/{run}/result", "/runs/{run}/attempts", typed=True)
        self.get("/sessions/{session}/screen")
        self.call("PATCH /runs/{run}", {"note": "checked"})
        self.call("PATCH /sessions/{session}", {"title": "renamed"})
        self.call("POST /sessions/{session}/pause")
        self.call("POST /sessions/{session}/runs", {"input": "true"}, save="queued", typed=True)
        self.call("POST /runs:batch", {"items": [{"session_id": self.ids["session"], "input": "true"}]})
        self.get("/sessions", "/sessions/{session}", "/sessions/{session}/queue")
        self.call("POST /runs/{queued}/cancel", {})
        self.call("POST /runs/requeue", {"run_ids": [self.ids["queued"]], "dry_run": True})
        self.call("POST /runs/{queued}/requeue", {})
        self.ids["letter"] = self.api.create_dead_letter()
        self.get("/runs/{queued}/steps", "/dead-letters", "/dead-letters/{letter}", typed=True)
        self.call("POST /dead-letters/redrive", {"ids": [self.ids["letter"]], "dry_run": True})
        self.call("DELETE /dead-letters?id={letter}")
        self.call("POST /runs/requeue", {"filter": {"session": self.ids["session"], "status": ["failed"]}})
        self.first("/jobs", save="job")
        job = f"/v1/jobs/{self.ids['job']}"
        eventually(
            lambda: self.api.call("GET", job)["state"] == "completed", every=0.1, description="the job completes"
        )
        self.get("/jobs", "/jobs/{job}", "/jobs/{job}/items")

    def mail(self) -> None:
        self.call("POST /mailboxes", {"address": "inbox"}, typed=True)
        self.call("POST /mailboxes/inbox/messages", {"payload": "hello"}, typed=True)
        self.get("/mailboxes", "/mailboxes/inbox", "/mailboxes/inbox/messages", "/mailboxes/inbox/messages/1")
        self.call("POST /mailboxes/inbox/receive", {"group": "readers", "holder": "reader"}, typed=True)
        self.call("POST /mailboxes/leases/extend", {"holder": "reader"})
        for path in ("/messages/1", "/messages", ""):
            self.call(f"DELETE /mailboxes/inbox{path}")
        self.ids["lazy"] = self.api.create("/v1/sessions", agent="diary-local", wake="lazy")
        self.call("POST /sessions/{lazy}/messages", {"text": "hello"}, save="message")
        self.get("/sessions/{lazy}/messages", "/sessions/{lazy}/messages/{message}", "/messages/{message}/trace")

    def schedules(self) -> None:
        body = {"name": "nightly", "cron": "0 3 * * *", "session_id": self.ids["session"], "run": {"input": "true"}}
        self.call("POST /schedules", body | {"paused": True}, typed=True)
        self.call("POST /schedules:preview", {"cron": "0 3 * * *"}, typed=True)
        self.call("PATCH /schedules/nightly", {"timezone": "UTC"})
        self.call("POST /schedules/nightly/trigger")
        self.get("/schedules", "/schedules/nightly", "/schedules/nightly/firings")
        self.call("DELETE /schedules/nightly")

    def webhooks(self) -> None:
        # The API itself is the receiver: a refused delivery has all the fields, too.
        self.call("POST /webhooks", {"url": str(self.api.base_url.join("/healthz"))}, save="webhook", typed=True)
        self.call("PATCH /webhooks/{webhook}", {"description": "changed"})
        self.get("/webhooks", "/webhooks/{webhook}")
        self.call("POST /webhooks/{webhook}/test", save="delivery")
        delivery = "GET /webhooks/{webhook}/deliveries/{delivery}"
        eventually(lambda: any("status" in entry for entry in self.call(delivery)["log"]), every=0.1)
        self.get("/webhooks/{webhook}/deliveries")
        self.call("DELETE /webhooks/{webhook}")

    def access(self) -> None:
        self.call("POST /workspaces", {"name": "team"}, typed=True)
        self.call("PATCH /workspaces/team", {"weight": 2})
        self.call("POST /keys", {"name": "revoked", "workspace": "team"}, save="key", typed=True)
        self.get("/workspaces", "/workspaces/team", "/keys", "/audit")
        self.call("DELETE /keys/{key}")

    def files(self) -> None:
        self.ids["files"] = self.api.create("/v1/sessions", agent="shell")
        self.api.finish(self.api.submit(self.ids["files"], "git init -q"))
        self.ids["edit"] = self.api.finish(self.api.submit(self.ids["files"], "echo one > note"))
        self.get("/runs/{edit}", "/runs/{edit}/diff/files", "/sessions/{files}/files")
        self.call("POST /sessions/{files}/fork", {}, save="fork", typed=True)
        self.call("PUT /sessions/{fork}/files/upload", "content", typed=True)
        self.call("DELETE /sessions/{fork}/uploads")
        delayed = self.api.submit(self.ids["files"], "true", delay_seconds=600)
        self.call("POST /runs/cancel", {"run_ids": [delayed]})

    def team_settings(self) -> None:
        self.call("PUT /secrets/TOKEN", {"value": "dummy-value"}, typed=True)
        repository = {"url": "https://git.example.com/shop.git", "secret": "TOKEN", "setup": "true", "check": "true"}
        self.call("PUT /repositories/shop", repository, typed=True)
        self.call("POST /sessions", {"agent": "shell", "repository": "shop", "auto_publish": "pull_request"})
        self.call("POST /secrets:reencrypt", typed=True)
        self.call("PUT /pools/reserved/reservation", {"workspaces": ["team"]}, typed=True)
        self.get("/secrets", "/repositories", "/pools/reserved/reservation", "/identity", typed=True)
        self.call("PUT /secrets/BOUND", {"value": "dummy-value", "origin": "https://llm.example.com"}, typed=True)
        self.get("/workspaces/default/usage", "/watches")
        self.call("DELETE /repositories/shop")
        self.call("DELETE /secrets/TOKEN")

    def errors(self) -> None:
        api, runs, once = self.api, f"/v1/sessions/{self.ids['session']}/runs", {"Idempotency-Key": "once"}
        reader = api.call("POST", "/v1/keys", {"name": "reader", "workspace": "default", "scopes": ["read"]})
        api.call("POST", runs, {"input": "true"}, headers=once)
        for case, response in {
            "unknown key": api.get("/v1/runs", headers=bearer("unknown")),
            "missing scope": api.post(runs, json={"input": "true"}, headers=bearer(reader["secret"])),
            "unknown route": api.get("/v1/unknown"),
            "unknown mailbox": api.get("/v1/mailboxes/unknown"),
            "unknown agent": api.post("/v1/sessions", json={"agent": "unknown"}),
            "missing field": api.post(runs, json={}),
            "large input": api.post(runs, json={"input": "x" * 2**21}),
            "busy session": api.post(runs, json={"input": "true", "on_busy": "reject"}),
            "reused idempotency key": api.post(runs, json={"input": "false"}, headers=once),
            "requeue of a queued run": api.post(f"/v1/runs/{self.ids['queued']}/requeue", json={}),
        }.items():
            problem = response.json()
            self.facts.update(_shape(f"{case} {response.status_code} {problem.get('code')} body", problem, typed=False))

    def operations(self) -> None:
        eventually(lambda: self.api.call("GET", "/v1/pools/default/metric"), every=0.2, description="the load is known")
        self.get("/agents", "/workers", "/workers/worker-1", "/controller", "/recovery", "/pools/default/metric")
        self.get("/queue", "/pools", "/pools/default", "/diagnosis")
        self.call("POST /pauses", {"kind": "profile", "name": "shell"})
        self.call("PUT /caps", {"kind": "profile", "name": "shell", "max_active_runs": 5})
        self.call("POST /workers/worker-1/cordon", {})
        self.get("/pauses", "/caps", "/cordons")
        self.call("POST /workers/worker-1/uncordon")
        self.call("POST /pauses/resume", {"kind": "profile", "name": "shell"})
        self.call("DELETE /sessions/{session}?cancel=true")
        self.call("POST /rollouts", {"pool": "default"}, save="rollout")
        self.get("/rollouts", "/rollouts/{rollout}")
        self.call("POST /rollouts/{rollout}/abort")
