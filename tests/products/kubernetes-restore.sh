# The same API server keeps running while a backup is restored, which raises the revision to 14 digits.
. "$here/kubernetes.sh"

# Version 0 reads the API server's cache, which only its watch keeps current.
has_cached() { # NAMES
  local list
  list=$(kubectl get --raw '/api/v1/namespaces/default/configmaps?resourceVersion=0')
  [ "$(grep -o '"name":"[a-z]*"' <<<"$list" | cut -d '"' -f 4 | xargs)" = "$1" ]
}

try() {
  free_port api
  start_apiserver
  eventually kubectl create configmap saved
  etcdctl snapshot save "$work/backup.db"
  kubectl create configmap lost >"$work/last"
  eventually has_cached "lost saved"

  kill_hard server
  rm -r "$work/store"
  "$KVWATCH_SERVER" restore "$work/backup.db" --data "$work/store" >"$work/last"
  start_server
  eventually has_cached saved
  eventually kubectl create configmap new
  eventually has_cached "new saved"
  [ "$(kubectl get configmap new -o 'jsonpath={.metadata.resourceVersion}')" -gt $((10 ** 13)) ]
  # An update compares the object's revision: one from the backup, and one of the new size.
  kubectl label configmap saved new restored=yes >"$work/last"

  kill_hard apiserver
  start_apiserver
  kubectl delete configmap saved >"$work/last"
  eventually has_cached new
}
