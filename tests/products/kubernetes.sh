# Kubernetes' API server and controller manager create the pods of a deployment, while the server is killed.
version=1.34.3
packages="kubernetes-server=$version kubernetes-client=$version"

pods=30

kubectl() { "$bin/kubectl" --kubeconfig "$work/kubeconfig" "$@"; }

names() { kubectl get pods -l app=web -o name | sort; }

has_pods() { # AT-LEAST
  [ "$(names | wc -l)" -ge "$1" ]
}

has_status() { # PODS
  [ "$(kubectl get deployment web -o 'jsonpath={.status.replicas}')" = "$1" ]
}

# Nothing connects to the addresses of pods and services: there is no kubelet.
start_apiserver() {
  openssl genrsa -out "$work/accounts.key" 2048 2>"$work/last"
  openssl rsa -in "$work/accounts.key" -pubout -out "$work/accounts.pub" 2>"$work/last"
  echo 'secret,admin,admin,system:masters' >"$work/tokens"
  cat >"$work/kubeconfig" <<END
{"apiVersion": "v1", "kind": "Config", "current-context": "test",
 "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
 "clusters": [{"name": "test", "cluster": {"server": "https://127.0.0.1:$api", "insecure-skip-tls-verify": true}}],
 "users": [{"name": "admin", "user": {"token": "secret"}}]}
END
  start apiserver "$bin/kube-apiserver" --etcd-servers "http://$store" \
    --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port "$api" \
    --endpoint-reconciler-type none --cert-dir "$work/certificates" --service-cluster-ip-range 10.0.0.0/24 \
    --token-auth-file "$work/tokens" --authorization-mode RBAC --service-account-issuer https://127.0.0.1 \
    --service-account-key-file "$work/accounts.pub" --service-account-signing-key-file "$work/accounts.key"
  eventually kubectl get --raw /readyz
}

start_kubernetes() {
  start_apiserver
  start controllers "$bin/kube-controller-manager" --kubeconfig "$work/kubeconfig" \
    --bind-address 127.0.0.1 --secure-port "$manager" --cert-dir "$work/certificates" \
    --service-account-private-key-file "$work/accounts.key"
}

try() {
  free_port api
  free_port manager
  start_kubernetes
  eventually kubectl get serviceaccount default
  # No node pulls the image.
  kubectl create deployment web --image=none.invalid/web --replicas=3 >"$work/last"
  eventually has_pods 3
  names >"$work/before"
  kubectl scale deployment web --replicas=$pods >"$work/last"
  # The controllers have only begun.
  restart_server
  eventually has_pods 5
  restart_server
  eventually has_pods $pods
  eventually has_status $pods
  names >"$work/after"
  [ "$(wc -l <"$work/after")" = $pods ]
  # Each pod that was answered is still there.
  [ -z "$(comm -23 "$work/before" "$work/after")" ]
}
