# The node has no kube-proxy, so the address of the Service `kubernetes` leads nowhere.
controller:
  env:
    OAH_KUBERNETES__API_URL: https://@ADDRESS@:6443
    OAH_KUBERNETES__NAMESPACE: oah
    OAH_KUBERNETES__TOKEN_FILE: /var/run/secrets/kubernetes.io/serviceaccount/token
    OAH_KUBERNETES__CA_FILE: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt
