# One image, four processes: `oah-api --api-only`, `oah-worker`, `oah-controller`, `oah-gateway`.
#
# Users: 10001 `oah` runs API and controller without privileges. The worker starts as root with the few capabilities it
# needs to run agents as 10002 `agent` (SETUID, SETGID, KILL, CHOWN, FOWNER, DAC_OVERRIDE): an agent can then neither read the
# worker's secrets nor signal worker and host.
FROM python:3.12-slim AS build
WORKDIR /src
COPY pyproject.toml constraints.txt README.md LICENSE ./
COPY oah ./oah
# With the extra for a controller that scales a workload or is elected by a Lease.
RUN python -m venv /opt/oah && /opt/oah/bin/pip install --no-cache-dir --constraint constraints.txt ".[kubernetes]"

FROM python:3.12-slim
# tini is process 1: it reaps what agents leave behind and hands SIGTERM to the worker alone. git: sessions may be given
# worktrees, and most agents want it.
RUN apt-get update \
 && apt-get install --yes --no-install-recommends bash ca-certificates git procps tini \
 && rm -rf /var/lib/apt/lists/* \
 && groupadd --gid 10001 oah && useradd --uid 10001 --gid oah --no-create-home oah \
 && groupadd --gid 10002 agent && useradd --uid 10002 --gid agent --create-home agent \
 && install --directory --mode 0700 --owner oah --group oah /var/lib/oah
COPY --from=build /opt/oah /opt/oah
ENV PATH=/opt/oah/bin:$PATH PYTHONUNBUFFERED=1 OAH_DATA_DIR=/var/lib/oah OAH_LOG_FORMAT=json
USER 10001:10001
EXPOSE 8787 8788 8789
ENTRYPOINT ["tini", "--"]
CMD ["oah-api", "--api-only", "--host", "0.0.0.0"]
