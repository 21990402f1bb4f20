"""Turn recorded facts into statistics, traces and reasons for waiting."""
