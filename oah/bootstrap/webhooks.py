"""Assemble webhook delivery and the egress policy for outbound HTTP."""

from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import cached_property

from oah import __version__
from oah.core.policy.isolation import egress
from oah.core.policy.webhooks import delivery
from oah.ports.http import HttpFailure, HttpRequest, HttpResponse, HttpSender
from oah.resources.process import ProcessResources
from oah.services.webhooks.deliver import DeliverWebhook
from oah.services.webhooks.endpoints import Limits
from oah.settings import Settings
lazy from oah.adapters.http.sender import HttpCoreSender


class _LazySender:
    """`HttpSender` that loads the HTTP libraries for its first request. Most workers never send one."""

    def __init__(self, rules: egress.EgressRules) -> None:
        self._rules = rules

    @cached_property
    def _sender(self) -> HttpSender:
        return HttpCoreSender(self._rules)

    def send(self, call: HttpRequest) -> HttpResponse | HttpFailure:
        return self._sender.send(call)

    def send_all(self, calls: Sequence[HttpRequest]) -> list[HttpResponse | HttpFailure]:
        return self._sender.send_all(calls)


def build_egress_rules(settings: Settings) -> egress.EgressRules:
    """Build the egress policy. Raises InvalidRequest for an invalid network address."""
    section = settings.webhooks
    return egress.EgressRules(section.allow_private, egress.parse_networks(section.allowed_networks))


def create_http_sender(settings: Settings) -> HttpSender:
    """Create an HTTP client for user-supplied URLs that enforces the egress policy."""
    return _LazySender(build_egress_rules(settings))


def build_webhook_limits(settings: Settings) -> Limits:
    """Build the address and timeout limits for webhooks."""
    return Limits(build_egress_rules(settings), timedelta(seconds=settings.webhooks.timeout_seconds))


def build_webhook_handler(resources: ProcessResources, *, should_continue: Callable[[], bool]) -> DeliverWebhook:
    """Build the handler for webhook delivery tasks."""
    section = resources.settings.webhooks
    rules = delivery.DeliveryRules(
        tries=section.tries,
        first=timedelta(seconds=section.retry_seconds),
        longest=timedelta(seconds=section.longest_retry_seconds),
        longest_pause=timedelta(seconds=section.longest_pause_seconds),
    )
    return DeliverWebhook(
        resources.store.deliveries,
        create_http_sender(resources.settings),
        resources.clock,
        resources.ids,
        resources.telemetry,
        rules,
        version=__version__,
        console_url=resources.settings.watch.console_url or resources.settings.api_url,
        should_continue=should_continue,
    )
