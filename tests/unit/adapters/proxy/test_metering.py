"""Test how the proxy reads usage and waits from the providers' responses."""

import asyncio
import json
import socket
import ssl
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime

import pytest

from oah.adapters.proxy import server
from oah.adapters.proxy.headers import KeyFilter, read_wait
from oah.adapters.proxy.metering import MAX_DOCUMENT_BYTES, UsageReader
from oah.adapters.proxy.price_list import PriceList
from oah.core.model.providers.prices import TokenPrices
from oah.core.model.providers.usage import UNKNOWN_USAGE, Usage

USAGE = Usage(input_tokens=100, output_tokens=20, cached_tokens=60)
MESSAGES = {"input_tokens": 30, "cache_creation_input_tokens": 10, "cache_read_input_tokens": 60, "output_tokens": 1}
RESPONSES = {"input_tokens": 100, "input_tokens_details": {"cached_tokens": 60}, "output_tokens": 20}
CHAT = {"prompt_tokens": 100, "prompt_tokens_details": {"cached_tokens": 60}, "completion_tokens": 20}
GOOGLE = {"promptTokenCount": 100, "cachedContentTokenCount": 60, "candidatesTokenCount": 15, "thoughtsTokenCount": 5}
STREAMS = {
    "messages": [
        {"message": {"model": "claude-sonnet-4-5", "usage": MESSAGES}},
        {"delta": {"text": '"usage": {"input_tokens": 1}'}},
        {"usage": {"input_tokens": None, "output_tokens": 20}},
    ],
    "responses": [{"response": {"usage": None}}, {"response": {"model": "gpt-5", "usage": RESPONSES}}],
    "chat": [{"usage": None}, {"model": "openai/gpt-5", "usage": CHAT}],
    "google": [
        {"usageMetadata": {"promptTokenCount": 100}},
        {"modelVersion": "gemini-2.5-pro", "usageMetadata": GOOGLE},
    ],
}


def measure(text, *, events=False, step=7, requested="", prices=None, **options):
    reader, data = UsageReader(PriceList(prices), events=events, requested_model=requested, **options), text.encode()
    for start in range(0, len(data), step):
        reader.feed(data[start : start + step])
        assert len(reader._pending) <= MAX_DOCUMENT_BYTES
    reader.finish()
    return reader.measure()


@pytest.mark.parametrize("documents", STREAMS.values(), ids=STREAMS)
def test_each_format_is_counted_and_priced(documents):
    stream = "".join(f"event: x\r\ndata: {json.dumps(each)}\r\n\r\n" for each in documents) + "data: [DONE]\n\n"
    usage = measure(stream, events=True)
    assert replace(usage, cost_usd=None) == USAGE
    assert 0 < usage.cost_usd < 0.001
    assert measure(json.dumps(documents, indent=1)) == usage


def test_usage_at_the_end_of_a_long_event_is_found():
    response = {"model": "gpt-5", "output": "x" * 3 * MAX_DOCUMENT_BYTES, "usage": RESPONSES, "metadata": {}}
    usage = measure(f"data: {json.dumps({'response': response})}\n\n", events=True, step=50_000)
    assert usage == measure(json.dumps({"model": "gpt-5", "usage": RESPONSES}))


@pytest.mark.parametrize("model", ["claude-opus-5-5", "claude-opus-5-6", "gpt-6.2-sol", "gpt-5.6-luna"])
def test_default_models_of_the_supported_programs_have_a_price(model):
    assert measure(json.dumps({"model": model, "usage": RESPONSES})).cost_usd > 0


def test_unknown_model_has_no_cost_unless_a_known_one_was_requested():
    body = json.dumps({"model": "house-model", "usage": RESPONSES})
    assert measure(body) == measure(body, requested="house-alias") == USAGE
    assert measure(body, requested="gpt-5").cost_usd > 0


@pytest.mark.parametrize(
    "body",
    ['{"usage": ', '{"usage": []}', '{"usage": {"input_tokens": "9"}}', '{"usage": {"input_tokens": -1}}', "[" * 9_999],
    ids=range(5),
)
def test_malformed_usage_is_unknown(body):
    assert measure(body + '"usage"' * body.startswith("[")) == UNKNOWN_USAGE


def price(model, usage, requested_tier="", **fields):
    return measure(json.dumps({"model": model, "usage": usage, **fields}), requested_tier=requested_tier).cost_usd


def test_price_follows_the_tier_that_served_the_request():
    standard = price("gpt-5", RESPONSES)
    assert price("gpt-5", RESPONSES, service_tier="priority") == price("gpt-5", RESPONSES, "priority") == 2 * standard
    assert price("gpt-5", RESPONSES, "priority", service_tier="default") == standard
    assert price("claude-opus-5-6", {**MESSAGES, "speed": "fast"}) == 2 * price("claude-opus-5-6", MESSAGES)


def test_long_cache_writes_and_bedrock_regions_cost_more():
    standard = price("claude-opus-5-6", MESSAGES)
    hourly = {**MESSAGES, "cache_creation": {"ephemeral_1h_input_tokens": 10}}
    assert price("claude-opus-5-6", hourly) == pytest.approx(standard + 10 * 3e-6)
    assert price("us.anthropic.claude-opus-5-6", MESSAGES) == pytest.approx(1.1 * standard)


def test_compactions_and_advisors_are_added_at_their_own_prices():
    kinds = ({"type": "compaction"}, {"type": "message"}, {"type": "advisor_message", "model": "house-model"})
    counts = {**MESSAGES, "iterations": [{**MESSAGES, "cache_creation": None, **kind} for kind in kinds]}
    usage = measure(json.dumps({"model": "claude-opus-5-6", "usage": counts}))
    assert (usage.total_tokens, usage.unpriced_tokens) == (303, 101)
    assert usage.cost_usd == 2 * price("claude-opus-5-6", MESSAGES)


def test_gateways_own_cost_replaces_the_list_price():
    own_key = {"cost": 0.25, "is_byok": True, "cost_details": {"upstream_inference_cost": 5}}
    assert [price("gpt-5", CHAT | stated) for stated in ({"cost": 0.25}, own_key)] == [0.25, 5.25]
    assert price("house-model", {**CHAT, "cost": 0}) == 0
    assert {price("gpt-5", {**CHAT, "cost": bad}) for bad in (0, -1, "1", {}, float("nan"))} == {price("gpt-5", CHAT)}


def test_stated_wait_is_read_in_each_form():
    assert read_wait({"retry-after-ms": "1500", "retry-after": "2"}) == timedelta(seconds=1.5)
    date = format_datetime(datetime.now(UTC) + timedelta(hours=2), usegmt=True)
    assert timedelta(hours=1) < read_wait({"retry-after": date}) <= timedelta(hours=2)
    assert {read_wait({"retry-after": each}) for each in ("soon", "nan", "inf", "")} == {None}


def test_key_is_masked_wherever_the_stream_is_split():
    data = b"ss-key sk-sk-secret-key, sk-s"
    for split in range(len(data)):
        keys = KeyFilter(["sk-secret-key"])
        assert keys.feed(data[:split]) + keys.feed(data[split:]) + keys.flush() == b"ss-key sk-*************, sk-s"


def test_small_writes_to_an_agent_are_not_delayed():
    async def read_option():
        writers = asyncio.Queue()
        listener = socket.create_server(("127.0.0.1", 0))
        with (
            closing(await server._listen(listener, lambda _, writer: writers.put(writer))),
            socket.create_connection(listener.getsockname()),
            closing(await writers.get()) as writer,
        ):
            return writer.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)

    assert asyncio.run(read_option())


def test_certificates_are_verified_without_the_strict_profile(monkeypatch):
    strict = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    strict.verify_flags |= ssl.VERIFY_X509_STRICT
    monkeypatch.setattr(server.httpx, "create_ssl_context", lambda: strict)
    context = server._create_tls_context(())
    assert (context.verify_mode, context.verify_flags & ssl.VERIFY_X509_STRICT) == (ssl.CERT_REQUIRED, 0)


@pytest.mark.parametrize(
    ("entry", "stated", "cost"),
    [
        ("gpt-5", None, (40 * 1.25 + 60 * 0.125 + 20 * 10) / 10**6),
        ("gpt-5", 3, 3),
        (TokenPrices(input=0, output=0), 3, 0),
        (TokenPrices(input=2, output=5), None, 300 / 10**6),
        (TokenPrices(input=2, output=5, cache_read=1), 3, 240 / 10**6),
    ],
)
def test_administrators_price_replaces_the_list_price(entry, stated, cost):
    response = json.dumps({"model": "claude-sonnet-4-5", "usage": RESPONSES})
    usage = measure(response, requested="team", prices={"team": entry}, stated_cost=stated)
    assert (usage.cost_usd, usage.count_unpriced()) == (pytest.approx(cost), 0)
