# shellcheck shell=bash
# Evicts the nodes' pods that lack REVISION, one at a time. Evictions respect the disruption
# budget, so a drain at the same moment cannot stop a second node.
# Arguments: NAMESPACE REVISION STATEFULSET...
namespace=$1 revision="\"trine.example/revision\":\"$2\"" sets=("${@:3}")
declare -A pods
trap exit TERM

# Prints the response, or the reason for a failure. The image has no HTTP client.
api() { # METHOD PATH [BODY]
  local host=kubernetes.default.svc body=${3-} response
  response=$(
    printf '%s\r\n' "$1 $2 HTTP/1.0" "Host: $host" "Authorization: Bearer $(</etc/trine/token)" \
      'Content-Type: application/json' "Content-Length: $((${#body} + 2))" '' "$body" |
      timeout 20 openssl s_client -quiet -verify_quiet -verify_return_error -verify_hostname $host \
        -CAfile /etc/trine/ca.crt -no-CApath -no-CAstore -connect $host:443 2>&1
  )
  echo "${response:-no answer from $host}"
  [[ $response == 'HTTP/1.'?' 20'* ]]
}

is_current() { [[ ${pods[$1]} == *"$revision"* ]]; }
# Reads the status of the container `node`, which ends before the state of any injected sidecar.
is_running() {
  [[ ${pods[$1]} =~ '{"name":"node","state":'(.*) ]] &&
    [[ ${BASH_REMATCH[1]%%'"state":'*} == *'"started":true'* ]]
}
is_ending() { [[ ${pods[$1]} == *'"deletionTimestamp"'* ]]; }
is_ready() {
  local ready='"type":"Ready",[^}]*"status":"True"'
  [[ ${pods[$1]} =~ $ready ]] && ! is_ending "$1"
}

others_are_ready() { # STATEFULSET
  local other
  for other in "${sets[@]}"; do
    [ "$other" = "$1" ] || is_ready "$other" || return 1
  done
}

# Prints the reasons against it. After a rollback, the image may be too old to have the command.
may_stop() { # STATEFULSET
  local answer
  others_are_ready "$1" || return 1
  trine cluster may-stop --help >/dev/null 2>&1 || return 0
  answer=$(trine cluster may-stop "${1##*-}" 2>&1) || { echo "$answer" && return 1; }
}

# A node that does not run serves nobody, and the new revision may repair it, unless that
# revision fails on another node.
needs_repair() { # STATEFULSET
  local other
  for other in "${sets[@]}"; do
    if is_current "$other" && ! is_running "$other"; then return 1; fi
  done
  ! is_running "$1"
}

evict() { # STATEFULSET
  local answer body
  # The first uid is the pod's own. It keeps a late request from evicting the pod's successor.
  [[ ${pods[$1]} =~ \"uid\":\"[^\"]+\" ]]
  printf -v body '{"apiVersion":"policy/v1","kind":"Eviction","metadata":{"name":"%s"},%s}' \
    "$1-0" "\"deleteOptions\":{\"preconditions\":{${BASH_REMATCH[0]}}}"
  if answer=$(api POST "/api/v1/namespaces/$namespace/pods/$1-0/eviction" "$body"); then
    echo "restarting $1"
  else
    echo "cannot evict $1 yet: ${answer##*$'\n'}"
  fi
}

# Evicts at most one pod, and prints the state. Succeeds when nothing is left to do.
step() {
  local set answer waiting='' is_done=true
  for set in "${sets[@]}"; do
    if ! answer=$(api GET "/apis/apps/v1/namespaces/$namespace/statefulsets/$set") ||
      ! pods[$set]=$(api GET "/api/v1/namespaces/$namespace/pods/$set-0"); then
      answer=${pods[$set]:-$answer}
      echo "cannot read $set: ${answer##*$'\n'}"
      return 1
    fi
    # The upgrade has not reached this StatefulSet yet, or a later upgrade has.
    [[ $answer == *"$revision"* ]] || { echo "waiting for the update of $set" && return 1; }
  done
  for set in "${sets[@]}"; do
    if ! is_current "$set" && ! is_ending "$set" && { needs_repair "$set" || may_stop "$set"; }; then
      evict "$set"
      return 1
    fi
    is_ready "$set" || waiting+=" $set"
    is_current "$set" || is_done=false
  done
  [ -z "$waiting" ] || { echo "waiting until these are ready:$waiting" && return 1; }
  $is_done
}

until state=$(step); do
  [ "$state" = "${last-}" ] || echo "$state"
  last=$state
  sleep 3
done
echo 'all nodes are up to date and ready'
# Every pod can write there. With an emptyDir, `kubectl drain` would need a flag.
: >/dev/shm/done
sleep infinity &
wait
