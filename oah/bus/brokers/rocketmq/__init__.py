"""Connect to RocketMQ 5 through its gRPC proxy. Requires the `rocketmq` extra."""
