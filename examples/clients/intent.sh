# send URL KEY FILE [OPTIONS OF CURL]: sends the file until the outcome is known, and prints the service's response.
# Returns 1 if the request was rejected, and 2 if the outcome is unsettled. TIMEOUT is that of one attempt, in seconds.
send() {
  local url=$1 key=$2 file=$3 attempt=${RESENT:-0} end=$((SECONDS + ${PATIENCE:-60})) result=2
  local response answer status refusal outcome after why pause
  shift 3
  response=$(mktemp)
  while :; do
    why='no answer' after=0
    # After an error of curl the outcome is unknown; the next attempt finds out.
    if answer=$(curl --silent --include --max-time "${TIMEOUT:-10}" --output "$response" \
      --write-out '%{http_code}|%header{x-idempotency-refusal}|%header{idempotent-outcome}|%header{retry-after}' \
      --header "Idempotency-Key: $key" --data-binary "@$file" "$@" "$url"); then
      IFS='|' read -r status refusal outcome after <<<"$answer"
      why=${refusal:-status $status}
      [ "$outcome" != unknown ] || refusal='' status=unknown # the answer says nothing; the next attempt finds out
      case "$refusal:$status" in
        in-flight:* | store-unavailable:* | store-full:* | over-share:* | execution-unavailable:* | body-timeout:*) ;;
        :unknown | :408 | :425 | :429 | :5*) ;;
        missing-key:* | invalid-key:* | invalid-scope:* | invalid-request:* | grpc-not-protected:* | \
          upgrade-not-protected:* | payload-too-large:* | mismatch:* | misconfigured:*)
          [ "$attempt" -gt 0 ] || result=1
          break ;;
        :401 | :403 | :407) # says nothing about earlier attempts
          [ "$attempt" -gt 0 ] || result=0
          break ;;
        :*) result=0; break ;;
        *) break ;;
      esac
    fi
    case "$after" in '' | *[!0-9]*) after=0 ;; esac
    pause=$((after + RANDOM % (1 << (attempt < 4 ? attempt : 4))))
    [ $((SECONDS + pause)) -lt "$end" ] || break
    sleep "$pause.$((RANDOM % 10))"
    attempt=$((attempt + 1))
  done
  case $result in
    0) cat "$response" ;;
    1) echo "rejected: $why" >&2 ;;
    2) echo "unsettled: $why" >&2 ;;
  esac
  rm "$response"
  return "$result"
}
