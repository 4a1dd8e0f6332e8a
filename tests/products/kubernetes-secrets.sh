# A new API server fills its cache with 2,800 Secrets of 100 kB, which it reads in one request.
. "$here/kubernetes.sh"

secrets=2800

create_secrets() { # FIRST LAST
  local data number
  data=$(head -c 100000 /dev/urandom | base64 -w 0)
  for number in $(seq "$1" "$2"); do
    echo "{\"apiVersion\": \"v1\", \"kind\": \"Secret\", \"metadata\": {\"name\": \"s$number\"}, \"data\": {\"v\": \"$data\"}}"
  done | kubectl create --validate=false -f - >"$work/last"
}

has_secrets() {
  [ "$(kubectl get secrets --no-headers --chunk-size 0 | wc -l)" = $secrets ]
}

try() {
  free_port api
  start_apiserver
  for first in $(seq 1 200 $secrets); do create_secrets "$first" $((first + 199)); done
  kill_hard apiserver
  start_apiserver
  eventually has_secrets
  [ "$(grep -c 'was refused' "$work/server.log")" = 0 ]
}
