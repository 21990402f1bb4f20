# Service accounts without permissions or tokens. The `scaling` component grants the controller what it needs.
apiVersion: v1
kind: ServiceAccount
metadata: {name: oah, labels: {app: oah}}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: oah-controller, labels: {app: oah}}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: oah-worker, labels: {app: oah}}
automountServiceAccountToken: false
