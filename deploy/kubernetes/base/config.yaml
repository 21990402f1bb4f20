# Settings for every process. For production storage, see docs/how-to/storage.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: oah
data:
  OAH_LEASE_SECONDS: "30" # the same in every process
  OAH_STALE_RUN_RECOVERY_STRATEGY: requeue_running
  OAH_LOG_FORMAT: json
  OAH_BLOBS_URL: database://
  OAH_HOMES_MODE: archived
