"""A RocketMQ URL is checked before any connection, and names the topics and groups."""

from contextlib import closing

import pytest

from oah.bus.brokers.rocketmq.connection import Connection
from oah.bus.brokers.rocketmq.url import RocketMqUrl
from oah.bus.transports import validate_bus_url
from oah.errors import InvalidRequest


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("rocketmq://mq", ("mq:8081", "", "", False)),
        ("rocketmq+tls://key:a%2Fb@[::1]:9000/", ("[::1]:9000", "key", "a/b", True)),
    ],
)
def test_url_gives_address_credentials_and_tls(url, expected):
    parsed = RocketMqUrl.parse(url)
    assert (str(parsed.address), parsed.access_key, parsed.secret, parsed.tls) == expected


@pytest.mark.parametrize(
    ("url", "problem"),
    [
        ("rocketmq://", "invalid address"),
        ("rocketmq://a:8081,b:8081", "one RocketMQ proxy"),
        ("rocketmq://a;b", "one RocketMQ proxy"),
        ("rocketmq://mq/topic", "without a path"),
        ("rocketmq://key:hunter2/x@mq", "invalid address"),
        ("rocketmq://key:1?hunter2@mq", "invalid address"),
        ("rocketmq://hunter2@mq", "ACCESS_KEY:SECRET"),
        ("rocketmq://mq?tls=true", "unknown bus URL option 'tls'"),
        ("rocketmq://mq?prefix=a.b", "prefix in the bus URL must be"),
        ("rocketmq://mq?cluster=a%20b", "cluster in the bus URL must be"),
        ("rocketmq+tls://mq?ca=/absent.pem", "must be a file"),
        ("rocketmq://mq?ca=/etc/passwd", "needs the scheme"),
    ],
)
def test_invalid_url_is_refused_without_its_secret(url, problem):
    with pytest.raises(InvalidRequest, match=problem) as refused:
        validate_bus_url(url)
    assert "hunter2" not in refused.value.message


def test_commands_use_the_cluster_and_the_prefix():
    topic, group = RocketMqUrl.parse("rocketmq://mq?cluster=east&prefix=test").setup_commands("resp_out.shop.1")
    assert "-c east -t test-bus_resp_out_shop_1 " in topic
    assert "-c east -g test-bus_resp_out_shop_1 " in group


def test_namespace_is_in_each_resource_and_in_the_signed_headers():
    url = RocketMqUrl.parse("rocketmq://127.0.0.1:1?namespace=rmq-east-1")
    with closing(Connection(url, url.address)) as connection:
        assert connection._resource("req_in").resource_namespace == "rmq-east-1"
        assert ("x-mq-namespace", "rmq-east-1") in connection._sign()
