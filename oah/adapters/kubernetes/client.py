"""Minimal Kubernetes API client that returns dictionaries, enforces timeouts and raises OAH errors.

It passes plain documents to lightkube, whose typed models omit zero microseconds. Kubernetes rejects such a MicroTime.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path
from typing import Any
from urllib.request import getproxies

import httpx2
import msgspec
from lightkube import operators
from lightkube.config.client_adapter import verify_cluster
from lightkube.config.kubeconfig import KubeConfig, SingleConfig
from lightkube.config.models import Cluster as ClusterConfig
from lightkube.config.models import User
from lightkube.core.client import Client
from lightkube.core.exceptions import ConfigError
from lightkube.generic_resource import create_global_resource, create_namespaced_resource
from lightkube.types import PatchType

from oah.adapters.http.deadline import Deadline
from oah.adapters.kubernetes.network import DeadlineTransport, choose_proxy
from oah.core.parsing.retry_after import parse_retry_after
from oah.errors import InvalidRequest, OahError, Unavailable
from oah.tls import relax

Document = dict[str, Any]

PAGE_SIZE = 100
PLURALS = {"Deployment": "deployments", "StatefulSet": "statefulsets"}
KINDS = tuple(PLURALS)
_WORKLOADS: dict[str, Any] = {kind: create_namespaced_resource("apps", "v1", kind, PLURALS[kind]) for kind in KINDS}
_PODS: Any = create_namespaced_resource("", "v1", "Pod", "pods")
_LEASES: Any = create_namespaced_resource("coordination.k8s.io", "v1", "Lease", "leases")
_REVIEWS: Any = create_global_resource(
    "authorization.k8s.io", "v1", "SelfSubjectAccessReview", "selfsubjectaccessreviews"
)


class KubernetesNotFound(OahError):
    """The object does not exist (HTTP 404)."""

    code = "kubernetes_absent"


class KubernetesConflict(OahError):
    """The object changed since it was read, or already exists (HTTP 409)."""

    code = "kubernetes_conflict"


class KubernetesRejected(OahError):
    """The request is unauthenticated, forbidden or malformed, so retrying will not help (such as HTTP 400, 401, 403,
    422).
    """

    code = "kubernetes_refused"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterOptions:
    """Connection settings for the API server.

    Without `api_url` or `kubeconfig`, the client tries the pod's service account, $KUBECONFIG and ~/.kube/config in
    that order. `timeout` covers each request from start to finish.
    """

    namespace: str | None = None
    api_url: str | None = None
    token_file: Path | None = None
    ca_file: Path | None = None
    kubeconfig: Path | None = None
    context: str | None = None
    timeout: timedelta = timedelta(seconds=3)
    longest_hold: timedelta = timedelta(seconds=4)
    """Cap on `Retry-After`, so that backing off does not cost the leader its lease.

    With a 15 s lease renewed every 5 s, the default leaves two more attempts.
    """


@dataclass(frozen=True, slots=True)
class RbacPermission:
    """An RBAC permission that the controller needs."""

    group: str
    resource: str
    verb: str
    subresource: str = ""
    name: str = ""
    """The object's name, or empty for all objects."""

    def __str__(self) -> str:
        resource_path = f"{self.resource}/{self.subresource}" if self.subresource else self.resource
        return (
            f"{self.verb} {resource_path}{'.' + self.group if self.group else ''}{' ' + self.name if self.name else ''}"
        )


class KubernetesClient:
    """Thread-safe client for one namespace.

    Requests raise KubernetesNotFound, KubernetesConflict, KubernetesRejected or Unavailable.
    """

    def __init__(self, options: ClusterOptions, *, monotonic: Callable[[], float] = time.monotonic) -> None:
        """Load the cluster configuration. Raises InvalidRequest if it is missing or invalid."""
        self._monotonic = monotonic
        self._backoff_until = 0.0
        self._max_backoff = options.longest_hold
        self._deadline = Deadline(options.timeout.total_seconds(), monotonic)
        trust_env = options.api_url is None
        try:
            config = _load_config(options)
            assert config is not None  # Without a default, `KubeConfig.get` raises instead.
            tls = relax(verify_cluster(config.cluster, config.user or User(), config.abs_file, trust_env=trust_env))
            proxy = choose_proxy(config.cluster.server, getproxies()) if trust_env else None
            self._client = Client(
                config=config,
                namespace=options.namespace,
                timeout=httpx2.Timeout(options.timeout.total_seconds()),
                field_manager="oah",
                trust_env=trust_env,
                transport=DeadlineTransport(self._deadline, tls=tls, proxy=proxy),
            )
        except Exception as error:  # noqa: BLE001 - an invalid kubeconfig can raise any exception
            raise InvalidRequest(
                f"cannot configure the Kubernetes client: {_describe_config_error(error, options)}",
                code="invalid_settings",
                hint="use a pod service account, or set OAH_KUBERNETES__KUBECONFIG or OAH_KUBERNETES__API_URL",
            ) from None
        self.namespace = str(self._client.namespace)
        self.server = str(self._client.config.cluster.server)

    def close(self) -> None:
        """Close the connections."""
        self._client.close()

    def get_workload(self, kind: str, name: str) -> Document:
        """Fetch a Deployment or StatefulSet."""
        return self._call(f"{kind} {name}", lambda: _to_document(self._client.get(_WORKLOADS[kind], name)))

    def list_workloads(self, kind: str, labels: Mapping[str, str | None]) -> list[Document]:
        """List the workloads with these labels. A value of None matches any value."""
        return self._list(_WORKLOADS[kind], labels)

    def list_pods(self, selector: Mapping[str, Any]) -> list[Document]:
        """List the pods that match a workload's selector (matchLabels and matchExpressions)."""
        return self._list(_PODS, _requirements(selector))

    def get_scale(self, kind: str, name: str) -> tuple[int, str]:
        """Return the desired replica count and the resource version to pass to `resize`."""
        return self._call(f"{kind}/scale {name}", lambda: _parse_scale(self._client.get(_WORKLOADS[kind].Scale, name)))

    def resize(self, kind: str, name: str, *, size: int, version: str) -> None:
        """Set the replica count, unless the workload has changed since `version`."""
        body = {"metadata": {"resourceVersion": version}, "spec": {"replicas": size}}
        scale = _WORKLOADS[kind].Scale
        self._call(f"{kind}/scale {name}", lambda: self._client.patch(scale, name, body, patch_type=PatchType.MERGE))

    def annotate(self, pod: str, annotations: Mapping[str, str | None]) -> None:
        """Set annotations of a pod; None removes one."""
        body = {"metadata": {"annotations": dict(annotations)}}
        self._call(f"Pod {pod}", lambda: self._client.patch(_PODS, pod, body, patch_type=PatchType.MERGE))

    def delete_pod(self, name: str) -> None:
        """Begin to delete a pod, with its usual grace period."""
        self._call(f"Pod {name}", lambda: self._client.delete(_PODS, name))

    def get_lease(self, name: str) -> Document:
        """Fetch a Lease."""
        return self._call(f"Lease {name}", lambda: _to_document(self._client.get(_LEASES, name)))

    def create_lease(self, lease: Document) -> Document:
        """Create a Lease. Raises KubernetesConflict if it exists."""
        name = lease["metadata"]["name"]
        return self._call(f"Lease {name}", lambda: _to_document(self._client.create(_LEASES(lease))))

    def replace_lease(self, lease: Document) -> Document:
        """Replace a Lease. Raises KubernetesConflict if its resourceVersion is stale."""
        name = lease["metadata"]["name"]
        return self._call(f"Lease {name}", lambda: _to_document(self._client.replace(_LEASES(lease))))

    def has_permission(self, permission: RbacPermission) -> bool:
        """Return whether the current identity has the permission in the namespace."""
        attributes = {
            "namespace": self.namespace,
            "group": permission.group,
            "resource": permission.resource,
            "subresource": permission.subresource,
            "name": permission.name,
            "verb": permission.verb,
        }
        review = _REVIEWS({"metadata": {}, "spec": {"resourceAttributes": attributes}})
        response = self._call("SelfSubjectAccessReview", lambda: _to_document(self._client.create(review)))
        return bool((response.get("status") or {}).get("allowed"))

    def _call[T](self, action: str, call: Callable[[], T]) -> T:
        """Make a request and translate its errors. Fail immediately while a `Retry-After` period is in effect."""
        held = self._backoff_until - self._monotonic()
        if held > 0:
            wait = timedelta(seconds=held)
            raise Unavailable(
                f"{action}: request postponed, the API server is busy", code="kubernetes_busy", retry_after=wait
            )
        try:
            with self._deadline.start():
                return call()
        except httpx2.HTTPStatusError as error:
            self._start_backoff(error.response)
            raise _translate_error(action, error.response, self._retry_after(error.response)) from error
        except httpx2.TimeoutException as error:
            raise Unavailable(f"{action}: the API server did not respond in time", code="kubernetes_timeout") from error
        except (httpx2.HTTPError, httpx2.InvalidURL, ConfigError, OSError) as error:
            text = str(error) or type(error).__name__
            raise Unavailable(f"{action}: {text}", code="kubernetes_unreachable") from error
        except (msgspec.MsgspecError, KeyError, TypeError, ValueError, AttributeError) as error:
            # The client raises these for responses that are not Kubernetes objects, such as a proxy's error page.
            raise Unavailable(f"{action}: unreadable response ({error!r})", code="kubernetes_unreadable") from error

    def _start_backoff(self, response: httpx2.Response) -> None:
        if response.status_code == 429 or response.status_code >= 500:
            delay = self._retry_after(response)
            if delay is not None:
                self._backoff_until = self._monotonic() + delay.total_seconds()

    def _retry_after(self, response: httpx2.Response) -> timedelta | None:
        wait = parse_retry_after(response.headers.get("Retry-After"), now=datetime.now(UTC))
        return None if wait is None else min(wait, self._max_backoff)

    def _list(self, resource: Any, labels: Mapping[str, Any]) -> list[Document]:
        """List in pages, each with its own deadline, so that a large pool does not time out."""
        objects = iter(
            self._call(
                resource.__name__, lambda: self._client.list(resource, labels=dict(labels), chunk_size=PAGE_SIZE)
            )
        )
        listed: list[Document] = []
        while page := self._call(
            resource.__name__, lambda: [_to_document(each) for each in islice(objects, PAGE_SIZE)]
        ):
            listed += page
        return sorted(listed, key=lambda each: str(each["metadata"]["name"]))


def _describe_config_error(error: Exception, options: ClusterOptions) -> str:
    if options.ca_file is not None and isinstance(error, OSError):
        return f"{options.ca_file}: {error.strerror or error}"
    if isinstance(error, KeyError):
        return f"missing entry {error}"
    return " ".join(str(error).split())[:300] or type(error).__name__


def _load_config(options: ClusterOptions) -> SingleConfig | None:
    if options.api_url is not None:
        ca = None if options.ca_file is None else str(options.ca_file)
        token = None if options.token_file is None else str(options.token_file)
        server = ClusterConfig(server=options.api_url, certificate_auth=ca)
        return KubeConfig.from_one(cluster=server, user=User(token_file=token)).get()
    if options.kubeconfig is not None:
        return KubeConfig.from_file(options.kubeconfig).get(options.context)
    return KubeConfig.from_env().get(options.context)


def _to_document(answer: Any) -> Document:
    """Convert a response to a dictionary, checking the shape of `metadata`, `spec` and `status`."""
    found = dict(answer)
    parts = (found.get("metadata"), found.get("spec") or {}, found.get("status") or {})
    if not all(isinstance(part, dict) for part in parts):
        raise ValueError("not a Kubernetes object")
    return found


def _parse_scale(answer: Any) -> tuple[int, str]:
    size = None if answer.spec is None else answer.spec.replicas  # the response omits zero replicas
    return int(size or 0), str(answer.metadata.resourceVersion)


def _requirements(selector: Mapping[str, Any]) -> dict[str, Any]:
    found: dict[str, Any] = dict(selector.get("matchLabels") or {})
    for each in selector.get("matchExpressions") or ():
        found[each["key"]] = _operator(str(each["operator"]), each.get("values") or ())
    return found


def _operator(name: str, values: Sequence[str]) -> Any:
    match name:
        case "In":
            return operators.in_(values)
        case "NotIn":
            return operators.not_in(values)
        case "Exists":
            return operators.exists()
        case _:
            return operators.not_exists()


def _translate_error(action: str, response: httpx2.Response, retry_after: timedelta | None) -> OahError:
    status = response.status_code
    message = f"{action}: {status} {_message(response)}"
    match status:
        case 404:
            return KubernetesNotFound(message)
        case 409:
            return KubernetesConflict(message)
        case 401:
            return KubernetesRejected(message, hint="the cluster rejected the token; check OAH_KUBERNETES__TOKEN_FILE")
        case 403:
            return KubernetesRejected(message, hint="run oah doctor to list the missing RBAC permissions")
        case 400 | 405 | 415 | 422:
            return KubernetesRejected(message)
        case _:
            code = "kubernetes_busy" if status == 429 else "kubernetes_unavailable"
            return Unavailable(message, code=code, retry_after=retry_after or timedelta(seconds=1))


def _message(response: httpx2.Response) -> str:
    try:
        text = response.json().get("message")
    except ValueError, AttributeError:
        text = None
    return str(text or response.reason_phrase)[:300]
