apiVersion: v1
kind: ConfigMap
metadata: {name: oah}
data:
  OAH_BLOBS_URL: null
