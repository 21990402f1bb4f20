"""Collect these tests only if `run.sh` has named a cluster."""

import os

collect_ignore_glob = [] if os.environ.get("OAH_TEST_KUBECONFIG") else ["test_*.py"]
