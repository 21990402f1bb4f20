# Only the API and Prometheus may connect to a worker. Other workers' agents may not.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: oah-worker, labels: {app: oah}}
spec:
  podSelector: {matchLabels: {app: oah, process: worker}}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector: {matchLabels: {app: oah, process: api}}
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
      ports: [{port: 8789}]
  egress:
    # Allow everything except the cloud metadata service. If you narrow this, keep DNS, PostgreSQL, Redis, the object
    # store, the API and the gateway reachable.
    - to: [{ipBlock: {cidr: 0.0.0.0/0, except: [169.254.169.254/32]}}]
    - to: [{ipBlock: {cidr: "::/0", except: ["fd00:ec2::254/128"]}}]
    # On Cilium, ipBlock rules do not match pods.
    - to: [{namespaceSelector: {}}]
    # DNS may be node-local, or share the metadata address as on GKE.
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: oah-controller, labels: {app: oah}}
spec:
  podSelector: {matchLabels: {app: oah, process: controller}}
  policyTypes: [Ingress]
  ingress:
    - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
      ports: [{port: 8788}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: oah-api, labels: {app: oah}}
spec:
  podSelector: {matchLabels: {app: oah, process: api}}
  policyTypes: [Ingress]
  ingress: [{ports: [{port: 8787}]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: oah-gateway, labels: {app: oah}}
spec:
  podSelector: {matchLabels: {app: oah, process: gateway}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 4222}]
    - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
      ports: [{port: 8222}]
