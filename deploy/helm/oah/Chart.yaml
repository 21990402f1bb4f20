apiVersion: v2
name: oah
description: A distributed session queue and worker pool for CLI agents
type: application
version: 0.13.0
appVersion: 0.13.0
kubeVersion: ">=1.27.0-0"
keywords: [agents, queue, workers]
