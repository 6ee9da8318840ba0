#!/bin/sh
# Holds a seat until Enter or Ctrl-C is pressed: TRINE_HOST=unix:PATH seat.sh PRODUCT
# The request names this process, so the agent releases the seat however the script ends.
set -eu
trap 'exit 130' INT
trap 'exit 143' TERM

# In milliseconds, including suspend.
now() { awk '{ printf "%.0f", $1 * 1000 }' /proc/uptime; }

fail() {
  printf '%s\n' "$1" >&2
  exit 1
}

field() { printf '%s' "$reply" | jq --raw-output "$1"; }

# Sets sent, status and reply. Without an answer, the status is 503.
post() { # SECONDS PATH [CURL_OPTION...]
  sent=$(now) timeout=$1 url=http://localhost/v1/leases$2
  shift 2
  reply=$(curl --silent --show-error --unix-socket "${TRINE_HOST#unix:}" --max-time "$timeout" \
    --request POST --write-out '%{http_code}' "$@" "$url") ||
    reply='{"detail": "the agent did not answer"}503'
  status=${reply#"${reply%???}"} reply=${reply%???}
}

is_transient() { [ "$status" = 429 ] || [ "$status" = 503 ]; }

schedule() {
  renew_at=$((sent + $(field '.renew_in * 1000 | floor')))
  stop_at=$((sent + $(field '.expires_in * 900 | floor')))
}

# Repeats the request unchanged, for up to 20 seconds, until its result is final.
request=$(jq --null-input --arg product "$1" --argjson pid $$ '{$product, $pid, ttl: 15}')
key=$(cat /proc/sys/kernel/random/uuid)
end=$(($(now) + 20000))
while
  post 10 '' --header "Idempotency-Key: $key" \
    --header 'Content-Type: application/json' --data "$request"
  [ "$status" != 201 ]
do
  if ! is_transient || [ "$(field .outcome)" = refused ] || [ "$(now)" -gt "$end" ]; then
    fail "$(field .detail)"
  fi
  sleep 1
done
id=$(field .id)
schedule

echo 'working; press Enter to finish'
while [ "$(now)" -lt "$stop_at" ]; do
  if [ "$(now)" -lt "$renew_at" ]; then
    timeout --foreground 0.5 head -n 1 >/dev/null && exit # The licensed work.
    continue
  fi
  post 3 "/$id/renew"
  if [ "$status" = 200 ]; then
    schedule
  elif is_transient; then
    renew_at=$(($(now) + 1000))
  else
    fail "$(field .detail)"
  fi
done
fail 'the seat was not renewed in time'
