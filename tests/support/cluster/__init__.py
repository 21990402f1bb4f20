"""A real Kubernetes control plane on loopback, with a stand-in kubelet that runs pods as sandboxed processes."""
