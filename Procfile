api: oah-api --api-only --platform-env
worker: oah-worker --platform-env
controller: oah-controller --platform-env
gateway: oah-gateway --platform-env
relay: oah-relay --platform-env
