# A split deployment on one machine, to try it: docker compose -f deploy/docker/compose.yml up --build
# The passwords are for a laptop. API and worker share the volume `data`, so that the API can read recordings.
x-oah: &oah
  build: {context: ../.., dockerfile: deploy/docker/Dockerfile}
  image: oah:0.1.0
  environment: &env
    OAH_DATABASE_URL: postgresql://oah:oah@postgres/oah
    OAH_REDIS_URL: redis://redis:6379/0
    # Shared, because the processes share the data directory: agents of this user may pass through it.
    OAH_WORKER__AGENT_UID: "10002"
    OAH_WORKER__AGENT_GID: "10002"
  depends_on:
    postgres: {condition: service_healthy}
    redis: {condition: service_healthy}
  volumes: [data:/var/lib/oah]

services:
  postgres:
    image: postgres:16
    environment: {POSTGRES_USER: oah, POSTGRES_PASSWORD: oah, POSTGRES_DB: oah}
    volumes: [postgres:/var/lib/postgresql/data]
    healthcheck: {test: [CMD, pg_isready, -U, oah], interval: 2s, retries: 30}
  redis:
    image: redis:7
    command: [redis-server, --maxmemory-policy, noeviction, --appendonly, "no"]
    healthcheck: {test: [CMD, redis-cli, ping], interval: 2s, retries: 30}
  api:
    <<: *oah
    command: [oah-api, --api-only, --host, 0.0.0.0]
    ports: ["127.0.0.1:8787:8787"]
    # Root, because worker and API share the data directory here, and it is 0700.
    user: "0:0"
  controller:
    <<: *oah
    command: [oah-controller]
    user: "0:0"
    environment: {<<: *env, OAH_CONTROLLER__HOST: 0.0.0.0}
  gateway:
    <<: *oah
    command: [oah-gateway]
    user: "0:0"
    ports: ["127.0.0.1:4222:4222"]
    # Not on a loopback address: clients show an API key as their token.
    environment: {<<: *env, OAH_GATEWAY__HOST: 0.0.0.0}
  worker:
    <<: *oah
    command: [oah-worker]
    user: "0:0"
    cap_drop: [ALL]
    cap_add: [SETUID, SETGID, KILL, CHOWN, FOWNER, DAC_OVERRIDE]
    environment:
      <<: *env
      OAH_WORKER__HOST: 0.0.0.0
      OAH_WORKER__NAME: worker-1
      # Where agents speak of their runs, with the keys of these.
      OAH_API_URL: http://api:8787
      OAH_GATEWAY__URL: nats://gateway:4222
    # A worker that was drained ends with 0 and is started again.
    restart: unless-stopped
    # Longer than the drain grace (60 s): the worker finishes what runs.
    stop_grace_period: 90s

volumes:
  data:
  postgres:
