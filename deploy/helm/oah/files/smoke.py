"""`helm test`: complete a shell run in each pool and read its recording. Arguments: API_URL POOL..."""

import subprocess
import sys

from oah.client import Client

url, *pools = sys.argv[1:]
create_key = ["oah", "key", "create", "--direct", "--name", "helm-test", "--expires-in", "1h"]
with Client(url, subprocess.check_output(create_key, text=True).strip()) as client:
    for pool in pools:
        session = client.create_session("shell", pool=pool, title="helm test")["id"]
        try:
            run = client.wait(client.submit(session, "printf 'smoke-%s' test")["id"], timeout=240)
            if run["status"] != "completed":
                sys.exit(f"pool {pool}: run {run['id']} is {run['status']}: {run['error']}")
            if b"smoke-test" not in client.recording(run["id"], text=True):
                sys.exit(f"pool {pool}: the recording of run {run['id']} lacks its output")
            sys.stdout.write(f"pool {pool}: run {run['id']} completed and was recorded\n")
        finally:
            client.close_session(session)
