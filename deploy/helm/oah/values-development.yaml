# For development: one small replica of each process.
image: {pullPolicy: Never} # load the image into the cluster's node first
secret:
  databaseUrl: postgresql://oah:oah@postgres/oah
  redisUrl: redis://redis:6379/0
api: {replicas: 1, pdb: {enabled: false}}
controller: {replicas: 1, pdb: {enabled: false}}
gateway: {replicas: 1, pdb: {enabled: false}}
worker:
  replicas: 1
  slots: 2
  persistence: {size: 1Gi}
  resources: {requests: {cpu: 200m, memory: 512Mi}, limits: {memory: 2Gi}}
