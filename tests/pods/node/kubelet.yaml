apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
podPidsLimit: 1024
protectKernelDefaults: true
makeIPTablesUtilChains: false
failSwapOn: false
# These two values need no CAP_SYS_RESOURCE.
oomScoreAdj: 0
maxOpenFiles: @FILES@
volumePluginDir: /var/lib/volume-plugins
resolvConf: ""
clusterDNS: ["@ADDRESS@"]
clusterDomain: cluster.local
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 1Gi}
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
