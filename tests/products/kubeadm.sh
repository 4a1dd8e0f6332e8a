# kubeadm's preflight accepts the server as an external etcd, also through a proxy.
version=1.34.3
packages="kubernetes-node=$version"

# The checks of the host do not matter here. The container runtime is a socket that does not exist.
passes_preflight() { # ADDRESS
  cat >"$work/kubeadm.yaml" <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 192.0.2.1}
nodeRegistration: {name: test, criSocket: "unix://$work/none.sock", imagePullPolicy: Never}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v$version
etcd: {external: {endpoints: ["http://$1"]}}
END
  "$bin/kubeadm" init phase preflight --config "$work/kubeadm.yaml" --ignore-preflight-errors all -v 1 \
    >"$work/kubeadm.log" 2>&1 || true
  grep -q 'validating the external etcd version' "$work/kubeadm.log"
  [ "$(grep -c ExternalEtcdVersion "$work/kubeadm.log")" = 0 ]
}

try() {
  passes_preflight "$store"
  free_port proxy
  start proxy "$KVWATCH_SERVER" --upstream "http://$store" --listen "127.0.0.1:$proxy"
  eventually curl -sf "http://127.0.0.1:$proxy/health"
  passes_preflight "127.0.0.1:$proxy"
}
