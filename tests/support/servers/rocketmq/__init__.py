"""Run Apache RocketMQ for tests and benchmarks."""
