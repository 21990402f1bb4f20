#!/usr/bin/env bash
# Start a one-node cluster without a route out, and run a command beside it. Usage: confine.sh node.sh LAB COMMAND...
set -euo pipefail
if [ $$ != 1 ]; then
  echo "node.sh replaces mounts, so it runs only under confine.sh" >&2
  exit 1
fi
here=$(dirname "$(realpath "$0")")
lab=$1
shift
state=$lab/state
address=10.88.0.1
export PATH=$lab/k8s/bin:$lab/root/usr/bin:$lab/root/usr/sbin:/usr/sbin:$PATH
export KUBECONFIG=$state/admin.conf
export KUBECACHEDIR=$state/cache

# The kubelet sees only our cgroups.
mount_cgroups() {
  umount --recursive --lazy /sys
  mount -t sysfs sysfs /sys
  mount -o remount,bind,ro /sys
  mount -t tmpfs tmpfs /sys/fs/cgroup
  while IFS=: read -r _ controller _; do
    local name=${controller#name=}
    local directory=/sys/fs/cgroup/${name:-unified}
    mkdir "$directory"
    case $controller in
    "") mount -t cgroup2 cgroup2 "$directory" ;;
    name=*) mount -t cgroup -o "none,$controller" cgroup "$directory" ;;
    *) mount -t cgroup -o "$controller" cgroup "$directory" ;;
    esac
  done </proc/self/cgroup
  [ "$(cat /sys/fs/cgroup/pids/pids.max)" = 4000 ]
}

# Only the network's kernel settings stay writable. Private files show the three values that the kubelet demands.
hide_host() {
  mount --bind /proc/sys /proc/sys
  mount --bind /proc/sys/net /proc/sys/net
  mount -o remount,bind,ro /proc/sys
  for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
    local name=${setting%=*}
    echo "${setting#*=}" >"${name#*/}"
    mount --bind "${name#*/}" "/proc/sys/$name"
  done
  mount --bind /dev/null /dev/kmsg
  mount -t tmpfs tmpfs /run
  mount -t tmpfs tmpfs /dev/shm
  mount --bind lib /var/lib
  mount --bind log /var/log
  mount --make-rshared / # confine.sh has already cut these mounts off from the host's.
}

create_network() {
  hostname node
  ip link set lo up
  ip link add cni0 address 02:00:00:00:00:01 type bridge
  ip address add $address/24 dev cni0
  ip link set cni0 up
}

write_configuration() {
  local token
  token=$(openssl rand -hex 16)
  echo "$token,admin,admin,system:masters" >tokens.csv
  openssl genrsa -out accounts.key 2048
  openssl req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -subj /CN=test -days 2 \
    -addext subjectAltName=IP:$address 2>/dev/null
  for template in "$here"/node/*; do
    sed -e "s|@LAB@|$lab|g; s|@ADDRESS@|$address|g; s|@TOKEN@|$token|g; s|@FILES@|$(ulimit -Hn)|g" \
      "$template" >"$(basename "$template")"
  done
  mv pods.conflist cni/
}

start() { env -i PATH="$PATH" "$@" >"log/$(basename "$1").log" 2>&1 & }
retry() { timeout 300 bash -c 'until "$@" >/dev/null 2>&1; do sleep 1; done' retry "$@"; }

start_runtime() {
  start containerd --config containerd.toml
  retry ctr version
  for archive in "$lab"/images/*.tar; do
    ctr --namespace k8s.io images import "$archive"
  done
}

# A worker in a pod stops its sessions near the kubelet's default threshold, which would fail most tests.
require_free_disk() {
  local available size
  read -r available size < <(df --block-size 1M --output=avail,size "$lab" | tail -n 1)
  local missing=$((size * 15 / 100 + 2048 - available))
  if [ $missing -gt 0 ]; then
    echo "The node needs 15% of its disk and 2 GiB more to be available. Free $missing MiB on the disk of $lab." >&2
    exit 1
  fi
}

start_cluster() {
  start etcd --data-dir etcd --unsafe-no-fsync --log-level warn \
    --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
  start kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address $address --advertise-address $address \
    --endpoint-reconciler-type none --tls-cert-file tls.crt --tls-private-key-file tls.key \
    --token-auth-file tokens.csv --authorization-mode RBAC --service-account-issuer https://$address:6443 \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
    --service-cluster-ip-range 10.96.0.0/24 --kubelet-preferred-address-types InternalIP
  retry kubectl get --raw /readyz
  local controllers=deployment,replicaset,statefulset,daemonset,job,serviceaccount,garbagecollector,namespace,disruption
  controllers+=,pvc-protection,root-ca-cert-publisher,persistentvolume-binder,endpoint,nodelifecycle,resourcequota
  start kube-controller-manager --kubeconfig admin.conf --secure-port 0 --leader-elect=false --root-ca-file tls.crt \
    --flex-volume-plugin-dir /var/lib/volume-plugins --controllers $controllers
  start kube-scheduler --kubeconfig admin.conf --secure-port 0 --leader-elect=false
  start kubelet --config kubelet.yaml --kubeconfig admin.conf --node-ip $address
  start python3 "$here/service_dns.py" $address
  retry kubectl wait node/node --for condition=Ready
}

# Each volume is a file system of the size that it declares, so that a test can fill it.
create_volume() {
  mkdir "$1"
  mount -t tmpfs -o "size=$2m" tmpfs "$1"
  sed "s|@NAME@|$1|g; s|@SIZE@|$2Mi|g" volume.yaml | kubectl apply --filename -
}

rm -rf --one-file-system "$state"
mkdir -p "$state"/{lib,log,cni}
cd "$state"
mount_cgroups
hide_host
create_network
write_configuration
start_runtime
require_free_disk
start_cluster
for number in 1 2 3; do # Each test file installs its own release.
  create_volume database-$number 8192
done
create_volume worker 600
cd "$OLDPWD"
OAH_TEST_KUBECONFIG=$KUBECONFIG OAH_TEST_REGISTRY=images.example.com OAH_TEST_ADDRESS=$address \
  OAH_TEST_VALUES=$state/values.yaml "$@"
